"""Change notifications: watch directories with inotify for the clients that have listed them recently."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from dfslib.model import InodeId
from dfslib.runtime.executor import Executor
from dfslib.runtime.inotify import Inotify
from dfslib.wire.exports import WATCHED_S, Changed

_DIRECTORIES_MAX: Final = 4000
"""Small machines allow a user 8,192 inotify watches in total."""
_NAMES_MAX: Final = 1000
"""Changed names reported individually per directory. Above this, the whole directory is reported."""
_KEPT_S: Final = 2 * WATCHED_S
"""Lifetime of a watch: longer than any client trusts a listing."""
_COALESCE_S: Final = 0.05
"""Events within this time are reported together."""


class Listener:
    """The directory changes that are waiting to be sent to one client connection.

    `notify` is called on the event loop when there are changes to collect with `Watches.take`.
    """

    def __init__(self, notify: Callable[[], None]) -> None:
        self.notify = notify
        self.changed: dict[InodeId, set[bytes] | None] = {}
        """The changed names by the directory's inode number. None means that any name may have changed."""

    def add(self, directory: InodeId, name: bytes) -> None:
        names = self.changed.setdefault(directory, set())
        if names is not None:
            names.add(name)
            if len(names) > _NAMES_MAX:
                self.changed[directory] = None


class _Watched:
    def __init__(self) -> None:
        self.until_s = 0.0
        self.reported: dict[tuple[Listener, InodeId], set[bytes]] = {}
        """The names reported to each listener since it last listed the directory."""


class Watches:
    """The directory watches. `watch` is thread-safe; all else runs on the event loop that created the object."""

    def __init__(self, monotonic_s: Callable[[], float], executor: Executor) -> None:
        self._monotonic_s = monotonic_s
        self._loop = asyncio.get_running_loop()
        self._watched: OrderedDict[int, _Watched] = OrderedDict()
        """By watch descriptor, most recently listed last."""
        self._listeners: set[Listener] = set()
        self._lock = executor.lock()
        try:
            self._inotify: Inotify | None = Inotify()
        except OSError:  # the user's limit on inotify instances is reached
            self._inotify = None
        else:
            self._loop.add_reader(self._inotify.descriptor, self._notify_soon)

    def close(self) -> None:
        with self._lock:
            if self._inotify is not None:
                self._loop.remove_reader(self._inotify.descriptor)
                self._inotify.close()
                self._inotify = None

    @contextmanager
    def listening(self, listener: Listener) -> Iterator[None]:
        self._listeners.add(listener)
        try:
            yield
        finally:
            with self._lock:
                self._listeners.discard(listener)
                for watch, watched in list(self._watched.items()):
                    for key in [key for key in watched.reported if key[0] is listener]:
                        del watched.reported[key]
                    if not watched.reported:
                        self._remove(watch)

    def watch(self, directory: int, number: InodeId, listener: Listener) -> bool:
        """Watch an open directory for `listener`, and return whether that succeeded. Call before reading it.

        `number` is the directory's inode number, as in wire.Entries.
        """
        with self._lock:
            now_s = self._monotonic_s()
            while self._watched and self._watched[oldest := next(iter(self._watched))].until_s < now_s:
                self._remove(oldest)
            if self._inotify is None or listener not in self._listeners or len(self._watched) >= _DIRECTORIES_MAX:
                return False
            try:
                watch = self._inotify.add(directory)
            except OSError:  # out of watches, or no read permission
                return False
            watched = self._watched.setdefault(watch, _Watched())
            watched.until_s = now_s + _KEPT_S
            watched.reported[listener, number] = set()
            self._watched.move_to_end(watch)
            return True

    def take(self, listener: Listener) -> list[Changed]:
        """Return and clear all changes up to now for a listener."""
        self._read_events()
        changed, listener.changed = listener.changed, {}
        if InodeId(0) in changed:
            return [Changed(InodeId(0))]
        return [Changed(number, None if names is None else list(names)) for number, names in changed.items()]

    def forget(self) -> None:
        """Drop all watches and notify the listeners that any listing may be stale."""
        with self._lock:
            self._forget()
        self._notify()

    def _notify_soon(self) -> None:
        if self._inotify is not None:
            self._loop.remove_reader(self._inotify.descriptor)
            self._loop.call_later(_COALESCE_S, self._notify_now)

    def _notify_now(self) -> None:
        if self._inotify is not None:
            self._loop.add_reader(self._inotify.descriptor, self._notify_soon)
            self._read_events()
            self._notify()

    def _notify(self) -> None:
        for listener in self._listeners:
            if listener.changed:
                listener.notify()

    def _read_events(self) -> None:
        with self._lock:
            for watch, name, is_last in [] if self._inotify is None else self._inotify.read():
                if watch == -1:
                    self._forget()
                elif (watched := self._watched.get(watch)) is None:
                    pass
                elif is_last:  # the directory was removed or unmounted
                    del self._watched[watch]
                    for listener, number in watched.reported:
                        listener.changed[number] = None
                elif name:  # an event on the directory itself is reported by its parent
                    for (listener, number), reported in watched.reported.items():
                        if name not in reported:
                            reported.add(name)
                            listener.add(number, name)

    def _forget(self) -> None:
        for watch in list(self._watched):
            self._remove(watch)
        for listener in self._listeners:
            listener.changed = {InodeId(0): None}

    def _remove(self, watch: int) -> None:
        del self._watched[watch]
        if self._inotify is not None:
            self._inotify.remove(watch)
