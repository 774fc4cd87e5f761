"""Who is to be told of what changes in which directory: those who have listed it a moment ago."""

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
"""On small machines a user's programs have 8,192 watches together."""
_NAMES_MAX: Final = 1000
"""Told one by one, of one directory."""
_KEPT_S: Final = 2 * WATCHED_S
"""Nobody goes by a listing for so long."""
_TOGETHER_S: Final = 0.05
"""What happens within this time is told together."""


class Listener:
    """One connection. `tell` is called on the event loop when there is something for `Watches.take`."""

    def __init__(self, tell: Callable[[], None]) -> None:
        self.tell = tell
        self.changed: dict[InodeId, set[bytes] | None] = {}
        """In directories, by the numbers that it has for them. None: any name."""

    def add(self, directory: InodeId, name: bytes) -> None:
        names = self.changed.setdefault(directory, set())
        if names is not None:
            names.add(name)
            if len(names) > _NAMES_MAX:
                self.changed[directory] = None


class _Watched:
    def __init__(self) -> None:
        self.until_s = 0.0
        self.told: dict[tuple[Listener, InodeId], set[bytes]] = {}
        """The names of which each has been told since it last began to list the directory."""


class Watches:
    """`watch` is for any thread, all else for the event loop, in which it is made."""

    def __init__(self, monotonic_s: Callable[[], float], executor: Executor) -> None:
        self._monotonic_s = monotonic_s
        self._loop = asyncio.get_running_loop()
        self._watched: OrderedDict[int, _Watched] = OrderedDict()
        """The one listed last at the end."""
        self._listeners: set[Listener] = set()
        self._turn = executor.lock()
        try:
            self._inotify: Inotify | None = Inotify()
        except OSError:  # the user has as many as he may have
            self._inotify = None
        else:
            self._loop.add_reader(self._inotify.descriptor, self._tell_soon)

    def close(self) -> None:
        with self._turn:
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
            with self._turn:
                self._listeners.discard(listener)
                for watch, watched in list(self._watched.items()):
                    for key in [key for key in watched.told if key[0] is listener]:
                        del watched.told[key]
                    if not watched.told:
                        self._remove(watch)

    def watch(self, directory: int, number: InodeId, listener: Listener) -> bool:
        """Whether `listener` hears of whatever happens in a directory from now on. To be called before it is read.
        `directory`: open. `number`: as in wire.Entries."""
        with self._turn:
            now_s = self._monotonic_s()
            while self._watched and self._watched[oldest := next(iter(self._watched))].until_s < now_s:
                self._remove(oldest)
            if self._inotify is None or listener not in self._listeners or len(self._watched) >= _DIRECTORIES_MAX:
                return False
            try:
                watch = self._inotify.add(directory)
            except OSError:  # the user has no more, or may not read it
                return False
            watched = self._watched.setdefault(watch, _Watched())
            watched.until_s = now_s + _KEPT_S
            watched.told[listener, number] = set()
            self._watched.move_to_end(watch)
            return True

    def take(self, listener: Listener) -> list[Changed]:
        """All that has happened up to now and is to be told."""
        self._look()
        changed, listener.changed = listener.changed, {}
        if InodeId(0) in changed:
            return [Changed(InodeId(0))]
        return [Changed(number, None if names is None else list(names)) for number, names in changed.items()]

    def forget(self) -> None:
        """What was listed may not be what is there now."""
        with self._turn:
            self._forget()
        self._tell()

    def _tell_soon(self) -> None:
        if self._inotify is not None:
            self._loop.remove_reader(self._inotify.descriptor)
            self._loop.call_later(_TOGETHER_S, self._tell_now)

    def _tell_now(self) -> None:
        if self._inotify is not None:
            self._loop.add_reader(self._inotify.descriptor, self._tell_soon)
            self._look()
            self._tell()

    def _tell(self) -> None:
        for listener in self._listeners:
            if listener.changed:
                listener.tell()

    def _look(self) -> None:
        with self._turn:
            for watch, name, is_last in [] if self._inotify is None else self._inotify.read():
                if watch == -1:
                    self._forget()
                elif (watched := self._watched.get(watch)) is None:
                    pass
                elif is_last:  # the directory is gone, or its disk
                    del self._watched[watch]
                    for listener, number in watched.told:
                        listener.changed[number] = None
                elif name:  # else it is the directory itself, of which the one above tells
                    for (listener, number), told in watched.told.items():
                        if name not in told:
                            told.add(name)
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
