"""Tracks the threads that were answered ESTALE and will retry.

On ESTALE, the kernel looks up every name of the path again and retries once, in the same system call and thread. A
second ESTALE reaches the program. So a thread is refused only once. Its retry is accepted whatever has changed
meanwhile, because its names were looked up after its call began. The file that the second walk finds is held open, so
that it still exists when the retry arrives.

Threads in another PID namespace all have the pid 0 and cannot be distinguished. For them, each lookup of an inode
allows one attempt.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from dfslib.model import Attr, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.vfs.cache.dentries import NOW, SETTLING_S, Name
from dfslib.vfs.filesystem import KERNEL_PID, Caller, Handle
from dfslib.vfs.ops.resumed_walks import ResumedWalks

OPEN_S: Final = 60.0
"""A refused open is retried within this time, even on a heavily loaded machine."""
LOOK_S: Final = 5.0
"""The limit for a refused stat(2). Its retry ends with a lookup, so its end cannot be detected."""
_MISSES_MAX: Final = 16
"""The limit of failed lookups of one name in one walk. The kernel repeats a lookup whenever it meets a dentry that
another thread has just created (__lookup_slow in fs/namei.c), but a program that polls for the name must not query the
namenode forever.
"""
_LONG_S: Final = SETTLING_S / 10
"""Waits in a path walk count from this length on. SETTLING_S covers shorter ones."""


class Found(NamedTuple):
    """The result of a lookup, and for a file the handle that holds it open."""

    attr: Attr
    handle: Handle | None


class _Waited(NamedTuple):
    """A thread's total wait in its current path walk. After `until_s`, it is assumed to be in another system call."""

    total_s: float
    until_s: float


class _Retry:
    def __init__(self, refused: InodeId, until_s: float, *, opens: bool) -> None:
        self.refused = refused
        self.opens = opens
        """The retry is certain to arrive, unlike that of a refused fstat(2)."""
        self.until_s = until_s
        self.found: dict[InodeId, Found] = {}
        self.credits: Counter[InodeId] = Counter()
        self.may_make_in: set[InodeId] | None = None
        """Set if the name is missing: the retry arrives only to create it, in one of these directories."""
        self.missed: Name | None = None
        """The missing name, while the kernel may look it up once more (resumed_walks.py)."""
        self.misses = 0
        self.changes: tuple[Name, ...] = ()
        """The names of a refused change. The same change by the same thread is the second attempt."""

    @property
    def is_expected(self) -> bool:
        """Whether the retry may still arrive: no name of its path was missing."""
        return self.may_make_in is None


class Retries:
    """The expected retries, by thread. `release` closes a handle that is no longer needed."""

    def __init__(self, clock: Clock, release: Callable[[Handle], None]) -> None:
        self._monotonic = clock.monotonic_s
        self._release = release
        self._retries: dict[Caller, _Retry] = {}
        self._waited: dict[Caller, _Waited] = {}
        self.resumed = ResumedWalks(clock, release, LOOK_S)

    @contextmanager
    def waiting(self, caller: Caller) -> Iterator[None]:
        """Measure the caller's wait for one step of a path walk. Only its first walk counts."""
        began_s, before_s, is_first = self._monotonic(), self.waited_s(caller), not self.is_expected(caller)
        try:
            yield
        finally:
            now_s = self._monotonic()
            if is_first and now_s - began_s > _LONG_S and not self.is_expected(caller):
                self._waited[caller] = _Waited(before_s + now_s - began_s, now_s + SETTLING_S)

    def waited_s(self, caller: Caller) -> float:
        """Return how long slow replies have delayed the caller's current path walk."""
        waited = self._waited.get(caller)
        return waited.total_s if waited is not None and self._monotonic() < waited.until_s else 0.0

    def since_s(self, caller: Caller, ino: InodeId) -> float:
        """Return the time from which stale paths count for a call (cache/dentries.py). Call this when the call arrives.

        A retry has used fresh names, but may no longer be recorded as a retry when its reply arrives.
        """
        retry = self._find(caller)
        if retry is not None and (ino in retry.found or ino == retry.refused):
            return NOW
        return self._monotonic() - self.waited_s(caller)

    def refuse(
        self, caller: Caller, ino: InodeId, life_s: float, *, is_open: bool = False, making: bool = False
    ) -> bool:
        """Return True if the call must fail with ESTALE, and expect its retry. Return False if it is that retry.

        `is_open`: the inode is open on this mount. `making`: the call creates a name in it.
        """
        if caller.pid == KERNEL_PID:  # it has used no path, and would not retry
            return False
        self._waited.pop(caller, None)
        retry = self._find(caller)
        if retry is not None and self._is_second(retry, caller, ino, is_open=is_open, making=making):
            return False
        if retry is not None and not caller.pid:
            retry.refused, retry.until_s = ino, max(retry.until_s, self._monotonic() + life_s)
            return True
        self.end(caller)
        self._retries[caller] = _Retry(ino, self._monotonic() + life_s, opens=life_s == OPEN_S)
        return True

    def refuse_change(self, caller: Caller, names: tuple[Name, ...]) -> bool:
        """Like `refuse`, for a request that creates, removes or renames `names`."""
        if (retry := self._find(caller)) is not None:
            walked_again = {*retry.found, *(() if retry.changes else [retry.refused])}
            if retry.changes == names or any(directory in walked_again for directory, _ in names):
                return False
        if is_refused := self.refuse(caller, names[0][0], OPEN_S, making=True):
            self._retries[caller].changes = names
        return is_refused

    @property
    def is_idle(self) -> bool:
        """Whether no thread is expected to retry, and none has waited for long on its path walk."""
        return not self._retries and not self._waited

    def _is_second(self, retry: _Retry, caller: Caller, ino: InodeId, *, is_open: bool, making: bool) -> bool:
        if retry.may_make_in is not None:
            return making and ino in retry.may_make_in
        if caller.pid:
            # A path without names, such as a working directory or a descriptor, causes no lookup.
            return ino in retry.found or (ino == retry.refused and not retry.found)
        if retry.credits[ino] > 0:
            retry.credits[ino] -= 1
            return True
        return ino == retry.refused and is_open

    def is_retry(self, caller: Caller, ino: InodeId) -> bool:
        """Return whether a call that changes this inode may be the kernel's retry. Unlike an open, it may have looked
        up other paths since, as link(2) does, or none that ends at the inode."""
        retry = self._find(caller)
        return retry is not None and (ino == retry.refused or ino in retry.found)

    def is_expected(self, caller: Caller) -> bool:
        """Return whether the caller's lookups may belong to a retry."""
        retry = self._find(caller)
        return retry is not None and retry.is_expected

    def must_ask(self, caller: Caller, name: Name) -> bool:
        """Return whether a lookup must go to the namenode, and must hold open the file that it finds."""
        if (retry := self._find(caller)) is not None and (retry.is_expected or name == retry.missed):
            return True
        return bool(self.resumed.asked(caller))

    def begins_again(self, caller: Caller) -> bool:
        """Return whether a lookup is the first of an open's retry.

        It then starts in a working directory or an open one, which no name has led to.
        """
        retry = self._find(caller) if caller.pid else None
        return retry is not None and retry.opens and not retry.found and retry.is_expected

    def found(self, caller: Caller, name: Name, found: Found) -> None:
        """Record a successful lookup, and take ownership of its handle."""
        retry = self._find(caller)
        if is_back := retry is not None and name == retry.missed:
            self.end(caller)
        if is_back or self.resumed.asked(caller):
            self.resumed.step(caller, name, found.attr.ino, found.handle)
            return
        if retry is None or not retry.is_expected:
            if found.handle is not None:
                self._release(found.handle)
            return
        if caller.pid:  # only the last file on a path can be what is opened
            self._release_handles(retry)
        elif (before := retry.found.get(found.attr.ino)) is not None and before.handle is not None:
            self._release(before.handle)
        retry.found[found.attr.ino] = found
        retry.credits[found.attr.ino] += 1

    def not_found(self, caller: Caller, name: Name) -> None:
        """Record a lookup of a missing name."""
        retry = self._find(caller)
        if not caller.pid or retry is None:
            return
        retry.misses += 1
        if retry.is_expected:
            retry.may_make_in, retry.missed = {*retry.found, name[0]}, name
            self._release_handles(retry)
        elif name != retry.missed or retry.misses >= _MISSES_MAX:
            retry.missed = None

    def attr(self, caller: Caller, ino: InodeId) -> Attr | None:
        """Return the inode's attributes if the caller's retry has looked it up."""
        retry = self._find(caller)
        found = None if retry is None else retry.found.get(ino)
        return None if found is None else found.attr

    def done(self, caller: Caller) -> None:
        """Record that the caller's open has succeeded."""
        self._waited.pop(caller, None)
        if caller.pid:
            self.end(caller)

    def end(self, caller: Caller) -> None:
        self.resumed.end(caller)
        if (retry := self._retries.pop(caller, None)) is not None:
            self._release_handles(retry)

    def expire(self) -> None:
        self.resumed.expire()
        now_s = self._monotonic()
        self._waited = {caller: waited for caller, waited in self._waited.items() if now_s < waited.until_s}
        for caller in [caller for caller, retry in self._retries.items() if retry.until_s <= now_s]:
            self.end(caller)

    def _find(self, caller: Caller) -> _Retry | None:
        retry = self._retries.get(caller)
        return retry if retry is not None and self._monotonic() < retry.until_s else None

    def _release_handles(self, retry: _Retry) -> None:
        for ino, found in list(retry.found.items()):
            if found.handle is not None:
                retry.found[ino] = Found(found.attr, None)
                self._release(found.handle)
