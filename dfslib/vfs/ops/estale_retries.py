"""Who was answered ESTALE, and so comes once more.

Where the kernel is told ESTALE, it walks the whole path again, asks for every name on it, and tries once more, in the
same system call of the same thread. If that fails, too, the program sees ESTALE. So a thread is refused once; its next
attempt is taken, whatever has changed meanwhile: the names that it came by were looked up after its call began. What it
finds on its second way is kept open for it, so that it is still there when it arrives.

Threads of which the kernel does not tell the number (0: they are in another PID namespace) cannot be told apart. For
them each lookup of an inode is good for one attempt.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from dfslib.model import Attr, InodeId
from dfslib.vfs.cache.dentries import NOW, SETTLING_S, Name
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.vfs.ops.resumed_walks import ResumedWays

OPEN_S: Final = 60.0
"""By then a refused open has come back, on the most loaded machine."""
LOOK_S: Final = 5.0
"""After a refused stat(2) the second way ends with a lookup, of which nothing tells what it was for."""
_MISSES_MAX: Final = 16
"""Of one name on one way. The kernel asks again each time that it meets a dentry which another thread has made
meanwhile (__lookup_slow in fs/namei.c); a program that polls for the name is not to ask the namenode for ever."""
_LONG_S: Final = SETTLING_S / 10
"""Of a wait on a thread's way along a path: for shorter ones, suspicions last long enough."""


class Found(NamedTuple):
    """What a lookup led to. `handle`: by which it is kept, a file."""

    attr: Attr
    handle: Handle | None


class _Waited(NamedTuple):
    """How long a thread has, on its way along a path. Behind `until_s` it is taken to be in another system call."""

    total_s: float
    until_s: float


class _Retry:
    def __init__(self, refused: InodeId, until_s: float, *, opens: bool) -> None:
        self.refused = refused
        self.opens = opens
        """It is sure to come again, as a refused fstat(2) is not."""
        self.until_s = until_s
        self.found: dict[InodeId, Found] = {}
        self.credits: Counter[InodeId] = Counter()
        self.may_make_in: set[InodeId] | None = None
        """The name is not there: the second attempt comes only if it is to make it, in one of these."""
        self.missed: Name | None = None
        """That name, while the kernel may ask for it once more (ops/resumed_walks.py)."""
        self.misses = 0
        self.changes: tuple[Name, ...] = ()
        """The names of a refused change. The same change by the same thread is the second attempt."""

    @property
    def is_expected(self) -> bool:
        """Whether the second attempt may be on its way still: no name of it was missing."""
        return self.may_make_in is None


class Retries:
    """`monotonic`: seconds. `release`: what is kept open is needed no more."""

    def __init__(self, monotonic: Callable[[], float], release: Callable[[Handle], None]) -> None:
        self._monotonic = monotonic
        self._release = release
        self._retries: dict[Caller, _Retry] = {}
        self._waited: dict[Caller, _Waited] = {}
        self.resumed = ResumedWays(monotonic, release, LOOK_S)

    @contextmanager
    def waiting(self, caller: Caller) -> Iterator[None]:
        """Inside, the caller waits for a step along a path. That counts on its first way only."""
        began_s, before_s, is_first = self._monotonic(), self.waited_s(caller), not self.is_expected(caller)
        try:
            yield
        finally:
            now_s = self._monotonic()
            if is_first and now_s - began_s > _LONG_S and not self.is_expected(caller):
                self._waited[caller] = _Waited(before_s + now_s - began_s, now_s + SETTLING_S)

    def waited_s(self, caller: Caller) -> float:
        """For how long slow answers have held it up on its present way."""
        waited = self._waited.get(caller)
        return waited.total_s if waited is not None and self._monotonic() < waited.until_s else 0.0

    def since_s(self, caller: Caller, ino: InodeId) -> float:
        """To be asked when a call comes: since when suspicions count for it (cache/dentries.py). A second
        attempt has come by
        new names, and may be forgotten as such before its answer is there."""
        retry = self._find(caller)
        if retry is not None and (ino in retry.found or ino == retry.refused):
            return NOW
        return self._monotonic() - self.waited_s(caller)

    def refuse(
        self, caller: Caller, ino: InodeId, life_s: float, *, is_open: bool = False, making: bool = False
    ) -> bool:
        """Whether what the caller asks of this inode is to be answered ESTALE; False: it has been, and this is its
        second attempt. `is_open`: the inode is open in this mount. `making`: a name is to be made in it."""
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
            # Without a name on the way, as from a working directory or an open descriptor, nothing is looked up.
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
        """Whether a lookup may be on the second way of a call."""
        retry = self._find(caller)
        return retry is not None and retry.is_expected

    def must_ask(self, caller: Caller, name: Name) -> bool:
        """Whether a lookup is for the namenode to answer, and the file that it finds is to be kept."""
        if (retry := self._find(caller)) is not None and (retry.is_expected or name == retry.missed):
            return True
        return bool(self.resumed.asked(caller))

    def begins_again(self, caller: Caller) -> bool:
        """Whether a lookup is the first one on the second way of an open. Then it is in a working directory, or an open
        one, to which no name has led."""
        retry = self._find(caller) if caller.pid else None
        return retry is not None and retry.opens and not retry.found and retry.is_expected

    def found(self, caller: Caller, name: Name, found: Found) -> None:
        """A lookup led to this."""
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
            self._give_up(retry)
        elif (before := retry.found.get(found.attr.ino)) is not None and before.handle is not None:
            self._release(before.handle)
        retry.found[found.attr.ino] = found
        retry.credits[found.attr.ino] += 1

    def not_found(self, caller: Caller, name: Name) -> None:
        """A name is not there."""
        retry = self._find(caller)
        if not caller.pid or retry is None:
            return
        retry.misses += 1
        if retry.is_expected:
            retry.may_make_in, retry.missed = {*retry.found, name[0]}, name
            self._give_up(retry)
        elif name != retry.missed or retry.misses >= _MISSES_MAX:
            retry.missed = None

    def attr(self, caller: Caller, ino: InodeId) -> Attr | None:
        """What the caller's second way has found of an inode."""
        retry = self._find(caller)
        found = None if retry is None else retry.found.get(ino)
        return None if found is None else found.attr

    def done(self, caller: Caller) -> None:
        """The caller has opened what it wanted."""
        self._waited.pop(caller, None)
        if caller.pid:
            self.end(caller)

    def end(self, caller: Caller) -> None:
        self.resumed.end(caller)
        if (retry := self._retries.pop(caller, None)) is not None:
            self._give_up(retry)

    def expire(self) -> None:
        self.resumed.expire()
        now_s = self._monotonic()
        self._waited = {caller: waited for caller, waited in self._waited.items() if now_s < waited.until_s}
        for caller in [caller for caller, retry in self._retries.items() if retry.until_s <= now_s]:
            self.end(caller)

    def _find(self, caller: Caller) -> _Retry | None:
        retry = self._retries.get(caller)
        return retry if retry is not None and self._monotonic() < retry.until_s else None

    def _give_up(self, retry: _Retry) -> None:
        for ino, found in list(retry.found.items()):
            if found.handle is not None:
                retry.found[ino] = Found(found.attr, None)
                self._release(found.handle)
