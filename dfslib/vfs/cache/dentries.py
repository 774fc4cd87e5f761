"""Names that the kernel was given, where they lead, and which inodes it may have reached by names that are no more.

The kernel walks along the names that it has. When others change one, a program may have passed it already, or pass it
until the kernel has dropped it. Suspect is what that name led to, and all that lies below; nothing else is.

A suspicion may begin and end while a program waits for the namenode, and it has come by that name all the same. So
calls ask what was suspect since a time, `since_s` (ops/estale_retries.py), or just NOW.
"""

from __future__ import annotations

import math
import os
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import takewhile
from types import MappingProxyType
from typing import Final, NamedTuple

from dfslib.model import ROOT, InodeId

NOW: Final = math.inf
SETTLING_S: Final = 1.0
"""A program may be on its way through a name that was dropped this short a time ago."""
_FORGOTTEN_S: Final = 5.0
"""By then no program is on its way through a name that was forgotten, and nobody has kept what it led to from it."""
_KEPT: Final = 1 << 16
"""At least; some 350 bytes each."""
_EVICTION_BATCH: Final = 1024
"""Names are evicted once this many have been added beyond the limit."""
_EVICTION_STEPS: Final = 8 * _EVICTION_BATCH
"""Names examined per batch: the oldest may all belong to directories, which are kept."""
_SETTLED_MAX: Final = 4096
_WAYS_MAX: Final = 8

Name = tuple[InodeId, bytes]
Way = list[tuple[Name, InodeId]]
"""The names of a path, upwards, and where each led. It ends at the root, or at a directory to which no name has led
lately: a program works in that one, or has it open."""
Asked = Mapping[InodeId, Name]
"""Inodes that a program cannot have come to by an old name, if by these: see ops/resumed_walks.py."""
_NONE_ASKED: Final[Asked] = MappingProxyType({})


@dataclass(frozen=True, eq=False)
class PendingDrop:
    """A name that the kernel is being told to drop."""

    name: Name
    led_to: InodeId


class Dentry(NamedTuple):
    """Where one of the kernel's may lead: where it was told `last`, or `earlier`, or, unless it `is_sure`, to an inode
    that is not known here."""

    last: InodeId | None
    earlier: list[InodeId]
    is_sure: bool


class _Suspicion:
    """`names`: those of them that others have changed."""

    __slots__ = ("dropping", "names", "until_s")

    def __init__(self) -> None:
        self.dropping = 0
        self.until_s = 0.0
        self.names: set[Name] = set()


class _Ended(NamedTuple):
    """A suspicion that held until `until_s`."""

    added_s: float
    until_s: float
    ino: InodeId
    names: set[Name]


class _Settled:
    """The last suspicions that have ended. `lost_until_s`: those that are not here any more had ended by then."""

    def __init__(self) -> None:
        self._last: deque[_Ended] = deque()
        self.lost_until_s = 0.0

    def add(self, ino: InodeId, suspicion: _Suspicion, now_s: float) -> None:
        self._last.append(_Ended(now_s, suspicion.until_s, ino, suspicion.names))
        if len(self._last) > _SETTLED_MAX:
            self.lost_until_s = max(self.lost_until_s, self._last.popleft().until_s)

    def since(self, since_s: float) -> dict[InodeId, set[Name]]:
        """What was suspect behind that time, and by which names."""
        found: dict[InodeId, set[Name]] = {}
        for _, until_s, ino, names in takewhile(lambda one: one.added_s > since_s, reversed(self._last)):
            if until_s > since_s:
                found[ino] = found[ino] | names if ino in found else names
        return found


class _Forgotten:
    """Names that the kernel is being told to forget, or was a moment ago: a program may have passed one just before."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._led_to: dict[Name, InodeId] = {}
        self._names: dict[InodeId, tuple[Name, ...]] = {}
        self._pending: dict[InodeId, Counter[bytes]] = {}
        """By directory, the names that the kernel may still use, and how many expiries of each are in progress."""
        self._until_s: OrderedDict[Name, float] = OrderedDict()
        """How long the others count; the first ones first."""
        self._last_until_s = 0.0

    @contextmanager
    def telling(self, led_to: Mapping[Name, InodeId]) -> Iterator[None]:
        """Inside, the kernel is told of these names. Their time begins behind that."""
        self._expire()
        for name, ino in led_to.items():
            self._take(name)
            self._led_to[name] = ino
            self._names[ino] = (*self._names.get(ino, ()), name)
            if name[0] not in self._pending:
                self._pending[name[0]] = Counter()
            self._pending[name[0]][name[1]] += 1
        try:
            yield
        finally:
            self._last_until_s = self._monotonic() + _FORGOTTEN_S
            for name in led_to:
                if self._finish(*name) and name in self._led_to:
                    self._until_s[name] = self._last_until_s

    def _finish(self, directory: InodeId, name: bytes) -> bool:
        """Count one expiry of the name as finished. Return whether it was the last one."""
        pending = self._pending[directory]
        pending[name] -= 1
        if pending[name]:
            return False
        del pending[name]
        if not pending:
            del self._pending[directory]
        return True

    def pending(self, directory: InodeId | None = None) -> Iterator[tuple[Name, InodeId]]:
        """Yield the names that the kernel may still use, in one directory or in all."""
        for parent in self._pending if directory is None else [directory]:
            for name in self._pending.get(parent, ()):
                if (ino := self._led_to.get((parent, name))) is not None:
                    yield (parent, name), ino

    def were_any(self, since_s: float) -> bool:
        """Whether there are such names, or may have been since that time."""
        return bool(self._pending) or min(self._monotonic(), since_s) < self._last_until_s

    def pop(self, name: Name) -> InodeId | None:
        """Where it led."""
        self._expire()
        return self._take(name)

    def of(self, ino: InodeId) -> Sequence[Name]:
        """The first ones first."""
        self._expire()
        return self._names.get(ino, ())

    def find(self, name: Name) -> InodeId | None:
        """Where it led."""
        self._expire()
        return self._led_to.get(name)

    def _take(self, name: Name) -> InodeId | None:
        self._until_s.pop(name, None)
        ino = self._led_to.pop(name, None)
        if ino is not None and len(names := self._names.pop(ino)) > 1:
            self._names[ino] = tuple(one for one in names if one != name)
        return ino

    def _expire(self) -> None:
        while self._until_s and self._until_s[first := next(iter(self._until_s))] <= self._monotonic():
            self._take(first)


class Names:
    """`monotonic`: seconds. `is_directory`: one that the kernel may know. `limit`: of names; those of such directories
    are kept beyond it, so that the ways to them are known. `on_forgotten` is told of each name that goes though it has
    not changed: the kernel must not be given it again unless it is learnt anew. `on_full` is called when `evicting` is
    due."""

    def __init__(
        self,
        monotonic: Callable[[], float],
        is_directory: Callable[[InodeId], bool],
        limit: int = 0,
        on_forgotten: Callable[[InodeId, bytes], None] = lambda parent, name: None,
        on_full: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_forgotten = on_forgotten
        self._on_full = on_full
        self._limit = max(_KEPT, limit)
        self._monotonic = monotonic
        self._is_directory = is_directory
        self._leads_to: OrderedDict[Name, InodeId] = OrderedDict()
        self._names: dict[InodeId, tuple[Name, ...]] = {}
        self._below: dict[InodeId, set[bytes]] = {}
        self._excess = 0
        """Names added beyond the limit since the last eviction."""
        self._suspicions: dict[InodeId, _Suspicion] = {}
        self._pending_drops: dict[Name, list[PendingDrop]] = {}
        """Of the dentries that the kernel may have by each name still."""
        self._settled = _Settled()
        self._moving: Counter[Name | InodeId] = Counter()
        """Names that this mount is changing, and the inodes that they led to when it began."""
        self._all_until_s = 0.0
        self._forgotten = _Forgotten(monotonic)

    # What the kernel knows.

    def learn(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        """The kernel is given this name, or has made it itself."""
        key = (parent, name)
        if (before := self._leads_to.get(key)) != ino:
            if before is not None:
                if self.are_unverified():  # no invalidation came, and a program may have passed the old dentry
                    self.dropped(self.changed(parent, name))
                else:
                    self.remove(parent, name)
            self._leads_to[key] = ino
            self._below.setdefault(parent, set()).add(name)
            self._names[ino] = (*self._names.get(ino, ()), key)
            if len(self._leads_to) > self._limit:
                self._excess += 1
                if self._excess == _EVICTION_BATCH:
                    self._on_full()
        else:
            self._leads_to.move_to_end(key)

    @contextmanager
    def evicting(self, is_known: Callable[[InodeId], bool]) -> Iterator[list[Name]]:
        """Evict the oldest names, except those of directories, and yield the ones that the kernel may have cached.

        The caller leaves the context when those have expired in the kernel. They are tracked until then, so the kernel
        never uses a name that is unknown here. `is_known`: whether the kernel holds an inode."""
        self._excess = 0
        cached: dict[Name, InodeId] = {}
        for _ in range(_EVICTION_STEPS):
            if len(self._leads_to) <= self._limit:
                break
            oldest, ino = next(iter(self._leads_to.items()))
            if self._is_directory(ino):
                self._leads_to.move_to_end(oldest)
                continue
            self.remove(*oldest)
            self._on_forgotten(*oldest)
            if is_known(ino):
                cached[oldest] = ino
        with self._forgotten.telling(cached):
            yield list(cached)

    def cached(self, directory: InodeId | None = None) -> Iterator[tuple[Name, InodeId]]:
        """Yield every name that the kernel may use without a lookup, with its inode: in one directory, or in all."""
        if directory is None:
            yield from reversed(self._leads_to.items())  # the most recently used first
        else:
            for name in self._below.get(directory, ()):
                yield (directory, name), self._leads_to[directory, name]
        yield from self._forgotten.pending(directory)

    def above(self, ino: InodeId) -> list[tuple[Name, InodeId]]:
        """Return the names on the paths by which the kernel may have reached the inode, each with its inode."""
        return [(name, one) for one in self._on_ways_to(ino, _NONE_ASKED) for name in self._recent_names(one)]

    def find(self, parent: InodeId, name: bytes) -> InodeId | None:
        """Where the kernel has been told that it leads."""
        return self._leads_to.get((parent, name))

    def find_recent(self, parent: InodeId, name: bytes) -> InodeId | None:
        """As `find`, also of a name that was forgotten a moment ago: the kernel may have it still."""
        return self.find(parent, name) or self._forgotten.find((parent, name))

    def dentry(self, name: Name) -> Dentry:
        """The one that the kernel holds for a rename. It drops no name while it has the directory's lock
        (fuse_reverse_inval_entry in fs/fuse/dir.c), though a lookup may have found another inode by it since."""
        last = self.find_recent(*name)
        earlier = dict.fromkeys(drop.led_to for drop in self._pending_drops.get(name, ()) if drop.led_to != last)
        return Dentry(last, list(earlier), is_sure=last is not None and not earlier)

    def of(self, ino: InodeId) -> Sequence[Name]:
        """By which the kernel came to it."""
        return self._names.get(ino, ())

    def _recent_names(self, ino: InodeId) -> Sequence[Name]:
        """As `of`, with those that were forgotten a moment ago. One that was learnt again is there twice."""
        return (*self.of(ino), *self._forgotten.of(ino))

    def path_to(self, ino: InodeId) -> str:
        """For people: one by which the kernel came to it. It begins with an inode's number where no more is known."""
        way: dict[InodeId, bytes] = {}
        while ino != ROOT and ino not in way and (names := self.of(ino)):
            child, (ino, name) = ino, names[-1]
            way[child] = name
        top = "" if ino == ROOT else f"<{ino}>"
        return "/".join([top, *map(os.fsdecode, reversed(way.values()))]) or "/"

    @contextmanager
    def forgetting_below(self, directory: InodeId) -> Iterator[list[Name]]:
        """Inside, the kernel is told to look up these names in a directory before it uses them again: others are going
        to change them. It keeps them for as long as a change of this mount has the directory's lock."""
        led_to = {(directory, name): self._leads_to[directory, name] for name in self._below.get(directory, ())}
        for name in led_to:
            self.remove(*name)
            self._on_forgotten(*name)
        with self._forgotten.telling(led_to):
            yield list(led_to)

    def may_have_forgotten(self, ino: InodeId, since_s: float) -> bool:
        """Whether a program may have come here by a name that was forgotten lately."""
        return self._forgotten.were_any(since_s) and not self.leads_to(ino, self.find)

    def leads_to(self, ino: InodeId, find: Callable[[InodeId, bytes], InodeId | None]) -> bool:
        """Whether the kernel came to it by one way only, of which others have changed nothing, and on which each name
        leads where `find` says."""
        suspicions = self._suspicions
        if suspicions:
            self._forget_settled(self._monotonic())
        passed: set[InodeId] = set()  # names that changed while nobody told of it may form a ring with new ones
        while ino != ROOT:
            names = self._names.get(ino, ())
            if len(names) != 1 or ino in passed or ino in suspicions:
                return False
            passed.add(ino)
            parent, name = names[0]
            if find(parent, name) != ino:
                return False
            ino = parent
        return True

    def ways_to(self, directory: InodeId, since_s: float = NOW) -> list[Way]:
        """By which the kernel may have come to it, also by names that others have changed, or made. Empty where they
        are not known, too many, or form a ring."""
        self._forget_settled(now_s := self._monotonic())
        settled = self._settled.since(since_s)
        ways: list[Way] = []
        pending: list[tuple[InodeId, dict[InodeId, Name]]] = [(directory, {})]
        while pending:
            ino, below = pending.pop()
            # The kernel has one dentry for a directory.
            names = {*(self.of(ino) or self._forgotten.of(ino)[-1:]), *self._changed_names(ino, settled)}
            if not names:
                if ino != ROOT and now_s < self._all_until_s:
                    return []  # its name may have been given to another one while nobody told of that
                ways.append([(name, led_to) for led_to, name in below.items()])
            pending += [(name[0], below | {ino: name}) for name in sorted(names)]
            if ino in below or len(ways) + len(pending) > _WAYS_MAX:
                return []
        return ways

    def remove(self, parent: InodeId, name: bytes) -> InodeId | None:
        """The kernel knows this name no more; where it led."""
        ino = self._leads_to.pop((parent, name), None)
        if ino is not None:
            self._left(parent, name)
            if len(names := self._names.pop(ino)) > 1:
                self._names[ino] = tuple(one for one in names if one != (parent, name))
        return ino

    def unlinked(self, name: Name) -> InodeId | None:
        """As `remove`, of a name that this mount has taken away, also one that was forgotten a moment ago."""
        self._forgotten.pop(name)
        return self.remove(*name)

    def renamed(self, name: Name) -> InodeId | None:
        """As `unlinked`, of both names of a rename: the kernel keeps no dentry by them that it had."""
        self._pending_drops.pop(name, None)
        return self.unlinked(name)

    def forget(self, ino: InodeId) -> None:
        """The kernel knows the inode no more, nor any of its names."""
        for key in self._names.pop(ino, ()):
            del self._leads_to[key]
            self._left(*key)
            self._on_forgotten(*key)

    def _left(self, parent: InodeId, name: bytes) -> None:
        names = self._below[parent]
        names.discard(name)
        if not names:
            del self._below[parent]

    # What this mount changes.

    @contextmanager
    def moving(self, names: Sequence[Name], led_to: Sequence[InodeId | None]) -> Iterator[None]:
        """Inside, the namenode is asked to change these names. Others may see that before the kernel does. `led_to`:
        their inodes, where the caller knows them."""
        inodes = filter(None, (*led_to, *(self.find_recent(*one) for one in names)))
        moved = Counter[Name | InodeId]((*names, *inodes))
        self._moving += moved
        try:
            yield
        finally:
            self._moving -= moved

    def is_moving(self, ino: InodeId, asked: Asked) -> bool:
        """Whether a program may have come to it by such a name."""
        return bool(self._moving) and any(
            self._loses_name(one) and (one not in asked or len({*self._recent_names(one)}) > 1)
            for one in self._on_ways_to(ino, asked)
        )

    def _loses_name(self, ino: InodeId) -> bool:
        """Whether one of its names is being changed, also one that was learnt after the change began."""
        return any(one in self._moving for one in (ino, *self._recent_names(ino)))

    # What others have changed.

    def changed(self, parent: InodeId, name: bytes) -> PendingDrop | None:
        """Others have changed the name, or may have. What it led to is suspect until `dropped` is given the result, and
        a moment longer. None where the kernel does not have the name."""
        key = parent, name
        forgotten = self._forgotten.pop(key)
        ino = self.remove(parent, name) or forgotten
        if ino is None:
            return None
        suspicion = self._suspicions.setdefault(ino, _Suspicion())
        suspicion.dropping += 1
        suspicion.names.add(key)
        drop = PendingDrop(key, ino)
        self._pending_drops.setdefault(key, []).append(drop)
        return drop

    def dropped(self, drop: PendingDrop | None) -> None:
        """The kernel has dropped the name."""
        if drop is None:
            return
        suspicion = self._suspicions[drop.led_to]
        suspicion.dropping -= 1
        suspicion.until_s = self._monotonic() + SETTLING_S
        if drop in (pending := self._pending_drops.get(drop.name, [])):
            pending.remove(drop)
            if not pending:
                del self._pending_drops[drop.name]

    def disconnected(self) -> None:
        """Distrust every name until further notice."""
        self._all_until_s = math.inf

    def reconnected(self, timeout_s: float) -> None:
        """Distrust every name until `everything_dropped`, or until the kernel's dentries have timed out."""
        self._all_until_s = self._monotonic() + timeout_s

    def everything_dropped(self) -> None:
        """The kernel has asked for all that it knows since others have changed it, or is going to."""
        self._all_until_s = self._monotonic() + SETTLING_S

    @property
    def nothing_is_known(self) -> bool:
        """Whether that is so for as long as nobody says otherwise."""
        return self._all_until_s == float("inf")

    def are_current(self) -> bool:
        """Return True only if no name is possibly stale now. This is the fast path of `are_suspect`."""
        return not self._suspicions and self._monotonic() >= self._all_until_s

    def are_unverified(self, since_s: float = NOW) -> bool:
        """Return whether the kernel may have used names from before a lost connection, now or since that time."""
        return min(self._monotonic(), since_s) < self._all_until_s

    def are_suspect(self, ino: InodeId, *, since_s: float = NOW, asked: Asked = _NONE_ASKED) -> bool:
        """Return whether a program may have reached the inode by a stale name: its own, or that of an ancestor."""
        return ino != ROOT if self.are_unverified(since_s) else self.has_changed_path(ino, since_s, asked)

    def has_changed_path(self, ino: InodeId, since_s: float = NOW, asked: Asked = _NONE_ASKED) -> bool:
        """Like `are_suspect`, but count only the changes that have been reported."""
        now_s = self._monotonic()
        self._forget_settled(now_s)
        if min(now_s, since_s) < self._settled.lost_until_s:
            return ino != ROOT
        settled = self._settled.since(since_s)
        if not self._suspicions and not settled:
            return False
        if now_s - since_s > SETTLING_S and self.may_have_forgotten(ino, since_s):
            return True  # its way is not known any more
        suspects = (one for one in self._on_ways_to(ino, asked) if one in self._suspicions or one in settled)
        return any(one not in asked or not self._is_reached_only_by(one, asked[one], settled) for one in suspects)

    def _is_reached_only_by(self, suspect: InodeId, name: Name, settled: Mapping[InodeId, set[Name]]) -> bool:
        """Whether the kernel can have no other changed name of it. It has one dentry for a directory, and any number
        for a file."""
        return self._is_directory(suspect) or self._changed_names(suspect, settled) == {name}

    def _changed_names(self, ino: InodeId, settled: Mapping[InodeId, set[Name]]) -> set[Name]:
        """Those for which it is suspect, or was."""
        pending = self._suspicions[ino].names if ino in self._suspicions else ()
        return {*pending, *settled.get(ino, ())}

    def _on_ways_to(self, ino: InodeId, asked: Asked) -> Iterator[InodeId]:
        """It, and the directories by which the kernel came to it, without the root."""
        seen = {ROOT}
        pending = [ino]
        while pending:
            if (one := pending.pop()) not in seen:
                seen.add(one)
                yield one
                pending += [parent for parent, _ in self._recent_names(one)]
                if one in asked:  # that name is not here where it has changed
                    pending.append(asked[one][0])

    def _forget_settled(self, now_s: float) -> None:
        for old in [one for one, why in self._suspicions.items() if not why.dropping and why.until_s <= now_s]:
            self._settled.add(old, self._suspicions.pop(old), now_s)
