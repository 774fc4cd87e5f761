"""Tracks the dentries that the kernel holds, and the inodes that it may have reached through outdated ones.

The kernel walks paths along its cached dentries. When another client changes a name, a program may have passed it
already, or may pass it until the kernel has dropped it. The inode that the name led to and everything below it then
have a possibly stale path. No other inode does.

That state may begin and end while a program waits for the namenode, although the program did use the old name. So
callers pass the time from which staleness counts, `since_s` (ops/estale_retries.py), or NOW.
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
from dfslib.runtime.clocks import Clock

NOW: Final = math.inf
SETTLING_S: Final = 1.0
"""A path walk may still be using a dentry this long after it was dropped."""
_FORGOTTEN_S: Final = 5.0
"""After this time no path walk uses an evicted name, or still holds the inode that it led to."""
NAMES_MIN: Final = 1 << 13
"""The lower bound of the name limit: twice the longest page of a listing. A name takes about 350 bytes."""
_EVICTION_BATCH: Final = 1024
"""Names are evicted once this many have been added beyond the limit."""
_EVICTION_STEPS: Final = 8 * _EVICTION_BATCH
"""Names examined per batch: the oldest may all belong to directories, which are kept."""
_SETTLED_MAX: Final = 4096
_WALKS_MAX: Final = 8

Name = tuple[InodeId, bytes]
Walk = list[tuple[Name, InodeId]]
"""The names of a path from the bottom up, each with its inode. It ends at the root, or at a directory without a recent
name, such as a working directory or an open one.
"""
FreshNames = Mapping[InodeId, Name]
"""Inodes with the names by which the caller has just looked them up at the namenode: see ops/resumed_walks.py."""
_NO_FRESH_NAMES: Final[FreshNames] = MappingProxyType({})


@dataclass(frozen=True, eq=False)
class PendingDrop:
    """A dentry that the kernel has been asked to drop."""

    name: Name
    led_to: InodeId


class Dentry(NamedTuple):
    """The inodes that a kernel dentry may lead to: `last`, one of `earlier`, or, unless `is_sure`, an unknown one."""

    last: InodeId | None
    earlier: list[InodeId]
    is_sure: bool


class _Staleness:
    """The state of an inode with a possibly stale path. `names` are its names that other clients have changed."""

    __slots__ = ("dropping", "names", "until_s")

    def __init__(self) -> None:
        self.dropping = 0
        self.until_s = 0.0
        self.names: set[Name] = set()


class _Ended(NamedTuple):
    """An inode whose path was possibly stale until `until_s`."""

    added_s: float
    until_s: float
    ino: InodeId
    names: set[Name]


class _StaleHistory:
    """The most recently ended periods of staleness. Those that no longer fit had ended by `lost_until_s`."""

    def __init__(self) -> None:
        self._last: deque[_Ended] = deque()
        self.lost_until_s = 0.0

    def add(self, ino: InodeId, staleness: _Staleness, now_s: float) -> None:
        self._last.append(_Ended(now_s, staleness.until_s, ino, staleness.names))
        if len(self._last) > _SETTLED_MAX:
            self.lost_until_s = max(self.lost_until_s, self._last.popleft().until_s)

    def since(self, since_s: float) -> dict[InodeId, set[Name]]:
        """Return the inodes whose paths were possibly stale after that time, with the changed names."""
        found: dict[InodeId, set[Name]] = {}
        for _, until_s, ino, names in takewhile(lambda one: one.added_s > since_s, reversed(self._last)):
            if until_s > since_s:
                found[ino] = found[ino] | names if ino in found else names
        return found


class _Expiring:
    """Names that are expiring in the kernel, or have just expired. A path walk may still be using them."""

    def __init__(self, clock: Clock) -> None:
        self._monotonic = clock.monotonic_s
        self._led_to: dict[Name, InodeId] = {}
        self._names: dict[InodeId, tuple[Name, ...]] = {}
        self._pending: dict[InodeId, Counter[bytes]] = {}
        """By directory, the names that the kernel may still use, and how many expiries of each are in progress."""
        self._until_s: OrderedDict[Name, float] = OrderedDict()
        """When each expired name stops being tracked, earliest first."""
        self._last_until_s = 0.0

    @contextmanager
    def expiring(self, led_to: Mapping[Name, InodeId]) -> Iterator[None]:
        """Track these names while the caller expires them in the kernel, and for _FORGOTTEN_S afterwards."""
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
        """Return whether any name is tracked now, or may have been since that time."""
        return bool(self._pending) or min(self._monotonic(), since_s) < self._last_until_s

    def pop(self, name: Name) -> InodeId | None:
        """Stop tracking the name and return its inode."""
        if name not in self._led_to:
            return None
        self._expire()
        return self._take(name)

    def of(self, ino: InodeId) -> Sequence[Name]:
        """Return the inode's tracked names, oldest first."""
        self._expire()
        return self._names.get(ino, ())

    def find(self, name: Name) -> InodeId | None:
        """Return the inode that the name led to."""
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


class Dentries:
    """The mount's model of the kernel's dentry cache.

    `is_directory` returns whether an inode is a directory that the kernel may hold. Names of such directories are kept
    beyond `limit`, so that their paths stay known. `on_forgotten` is called for each name that is removed although it
    has not changed; it must be learned again before it is returned to the kernel. `on_full` is called when `evicting`
    is due.
    """

    def __init__(
        self,
        clock: Clock,
        is_directory: Callable[[InodeId], bool],
        limit: int = 0,
        on_forgotten: Callable[[InodeId, bytes], None] = lambda parent, name: None,
        on_full: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_forgotten = on_forgotten
        self._on_full = on_full
        self._limit = max(NAMES_MIN, limit)
        self._monotonic = clock.monotonic_s
        self._is_directory = is_directory
        self._leads_to: OrderedDict[Name, InodeId] = OrderedDict()
        self._names: dict[InodeId, tuple[Name, ...]] = {}
        self._below: dict[InodeId, set[bytes]] = {}
        self._excess = 0
        """Names added beyond the limit since the last eviction."""
        self._stale: dict[InodeId, _Staleness] = {}
        self._pending_drops: dict[Name, list[PendingDrop]] = {}
        """For each name, the old dentries that the kernel may still hold."""
        self._settled = _StaleHistory()
        self._moving: Counter[Name | InodeId] = Counter()
        """Names that this mount is changing, and the inodes that they led to when it began."""
        self._all_until_s = 0.0
        self._forgotten = _Expiring(clock)
        self.root = ROOT
        """The mounted directory, at which the kernel's paths begin."""
        self._root_path = ""

    def set_root(self, ino: InodeId, path: str) -> None:
        """Set the mounted directory, and drop the names by which it was found: the kernel never sees them."""
        self.root, self._root_path = ino, path.rstrip("/")
        for name in list(self._leads_to):
            self.remove(*name)

    # Names that the kernel holds.

    def learn(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        """Record a name that is being returned to the kernel, or that the kernel has created."""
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
        with self._forgotten.expiring(cached):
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
        return [(name, one) for one in self._with_ancestors(ino, _NO_FRESH_NAMES) for name in self._recent_names(one)]

    def find(self, parent: InodeId, name: bytes) -> InodeId | None:
        """Return the inode that the kernel last received for this name."""
        return self._leads_to.get((parent, name))

    def find_recent(self, parent: InodeId, name: bytes) -> InodeId | None:
        """Like `find`, but include names that were just evicted: the kernel may still hold them."""
        return self.find(parent, name) or self._forgotten.find((parent, name))

    def dentry(self, name: Name) -> Dentry:
        """Return the dentry that the kernel holds during a rename.

        The kernel drops no name while it holds the directory's lock (fuse_reverse_inval_entry in fs/fuse/dir.c),
        although a lookup may have found another inode under that name since.
        """
        last = self.find_recent(*name)
        earlier = dict.fromkeys(drop.led_to for drop in self._pending_drops.get(name, ()) if drop.led_to != last)
        return Dentry(last, list(earlier), is_sure=last is not None and not earlier)

    def of(self, ino: InodeId) -> Sequence[Name]:
        """Return the names by which the kernel reached the inode."""
        return self._names.get(ino, ())

    def _recent_names(self, ino: InodeId) -> Sequence[Name]:
        """Like `of`, but include names that were just evicted. One that was learned again appears twice."""
        return (*self.of(ino), *self._forgotten.of(ino))

    def path_to(self, ino: InodeId) -> str:
        """Return a path of the inode in the whole tree, for messages. An inode number stands for an unknown part."""
        parts: dict[InodeId, bytes] = {}
        while ino != self.root and ino not in parts and (names := self.of(ino)):
            child, (ino, name) = ino, names[-1]
            parts[child] = name
        top = self._root_path if ino == self.root else f"{self._root_path}/<{ino}>"
        return "/".join([top, *map(os.fsdecode, reversed(parts.values()))]) or "/"

    @contextmanager
    def forgetting_below(self, directory: InodeId) -> Iterator[list[Name]]:
        """Remove and yield a directory's names, which other clients are going to change.

        The caller expires them in the kernel inside the context. The kernel keeps them for as long as a change on this
        mount holds the directory's lock.
        """
        led_to = {(directory, name): self._leads_to[directory, name] for name in self._below.get(directory, ())}
        for name in led_to:
            self.remove(*name)
            self._on_forgotten(*name)
        with self._forgotten.expiring(led_to):
            yield list(led_to)

    def may_have_forgotten(self, ino: InodeId, since_s: float) -> bool:
        """Return whether a program may have reached the inode by a recently evicted name."""
        return self._forgotten.were_any(since_s) and not self.leads_to(ino, self.find)

    def leads_to(self, ino: InodeId, find: Callable[[InodeId, bytes], InodeId | None]) -> bool:
        """Return whether the kernel has exactly one path to the inode, which is not stale and agrees with `find`."""
        stale = self._stale
        if stale:
            self._forget_settled(self._monotonic())
        passed: set[InodeId] = set()  # names that changed unnoticed may form a cycle with new ones
        while ino != self.root:
            names = self._names.get(ino, ())
            if len(names) != 1 or ino in passed or ino in stale:
                return False
            passed.add(ino)
            parent, name = names[0]
            if find(parent, name) != ino:
                return False
            ino = parent
        return True

    def walks_to(self, directory: InodeId, since_s: float = NOW) -> list[Walk]:
        """Return the paths by which the kernel may have reached the directory, including names changed by others.

        The result is empty if the paths are unknown, too many, or form a cycle.
        """
        self._forget_settled(now_s := self._monotonic())
        settled = self._settled.since(since_s)
        walks: list[Walk] = []
        pending: list[tuple[InodeId, dict[InodeId, Name]]] = [(directory, {})]
        while pending:
            ino, below = pending.pop()
            # The kernel has one dentry for a directory.
            names = {*(self.of(ino) or self._forgotten.of(ino)[-1:]), *self._changed_names(ino, settled)}
            if not names:
                if ino != self.root and now_s < self._all_until_s:
                    return []  # its name may have gone to another inode while invalidations were not arriving
                walks.append([(name, led_to) for led_to, name in below.items()])
            pending += [(name[0], below | {ino: name}) for name in sorted(names)]
            if ino in below or len(walks) + len(pending) > _WALKS_MAX:
                return []
        return walks

    def remove(self, parent: InodeId, name: bytes) -> InodeId | None:
        """Remove a name that the kernel no longer holds, and return its inode."""
        ino = self._leads_to.pop((parent, name), None)
        if ino is not None:
            self._remove_child(parent, name)
            if len(names := self._names.pop(ino)) > 1:
                self._names[ino] = tuple(one for one in names if one != (parent, name))
        return ino

    def unlinked(self, name: Name) -> InodeId | None:
        """Like `remove`, for a name that this mount has unlinked, even if it was just evicted."""
        self._forgotten.pop(name)
        return self.remove(*name)

    def renamed(self, name: Name) -> InodeId | None:
        """Like `unlinked`, for either name of a rename: the kernel keeps none of their old dentries."""
        self._pending_drops.pop(name, None)
        return self.unlinked(name)

    def move(self, old: Name, new: Name) -> None:
        """Move a known dentry as a rename does. No name may be possibly stale (`are_current`)."""
        ino = self.unlinked(old)
        assert ino is not None
        self.unlinked(new)
        self.learn(*new, ino)

    def forget(self, ino: InodeId) -> None:
        """Remove all names of an inode that the kernel has forgotten."""
        for key in self._names.pop(ino, ()):
            del self._leads_to[key]
            self._remove_child(*key)
            self._on_forgotten(*key)
        for key in self._forgotten.of(ino):
            self._forgotten.pop(key)

    def _remove_child(self, parent: InodeId, name: bytes) -> None:
        names = self._below[parent]
        names.discard(name)
        if not names:
            del self._below[parent]

    # Changes by this mount.

    @contextmanager
    def moving(self, names: Sequence[Name], led_to: Sequence[InodeId | None]) -> Iterator[None]:
        """Mark names as changing while the request runs: other clients may see the change before the kernel does.

        `led_to` holds their inodes, if the caller knows them.
        """
        inodes = filter(None, (*led_to, *(self.find_recent(*one) for one in names)))
        moved = Counter[Name | InodeId]((*names, *inodes))
        self._moving += moved
        try:
            yield
        finally:
            self._moving -= moved

    def is_moving(self, ino: InodeId, asked: FreshNames) -> bool:
        """Return whether a program may have reached the inode by a name that this mount is changing."""
        return bool(self._moving) and any(
            self._loses_name(one) and (one not in asked or len({*self._recent_names(one)}) > 1)
            for one in self._with_ancestors(ino, asked)
        )

    def _loses_name(self, ino: InodeId) -> bool:
        """Return whether one of the inode's names is being changed, even one learned after the change began."""
        return any(one in self._moving for one in (ino, *self._recent_names(ino)))

    # Changes by other clients.

    def changed(self, parent: InodeId, name: bytes) -> PendingDrop | None:
        """Record that another client may have changed the name. Return None if the kernel does not hold it.

        Its inode has a possibly stale path until the result is passed to `dropped`, and for SETTLING_S afterwards.
        """
        key = parent, name
        forgotten = self._forgotten.pop(key)
        ino = self.remove(parent, name) or forgotten
        if ino is None:
            return None
        staleness = self._stale.setdefault(ino, _Staleness())
        staleness.dropping += 1
        staleness.names.add(key)
        drop = PendingDrop(key, ino)
        self._pending_drops.setdefault(key, []).append(drop)
        return drop

    def dropped(self, drop: PendingDrop | None) -> None:
        """Record that the kernel has dropped the dentry."""
        if drop is None:
            return
        staleness = self._stale[drop.led_to]
        staleness.dropping -= 1
        staleness.until_s = self._monotonic() + SETTLING_S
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
        """Trust names again after SETTLING_S: the kernel has revalidated all of them, or will before it uses them."""
        self._all_until_s = self._monotonic() + SETTLING_S

    @property
    def are_all_distrusted(self) -> bool:
        """Whether every name is distrusted until further notice."""
        return self._all_until_s == float("inf")

    def are_current(self) -> bool:
        """Return True only if no name is possibly stale now. This is the fast path of `may_be_stale`."""
        return not self._stale and self._monotonic() >= self._all_until_s

    def are_unverified(self, since_s: float = NOW) -> bool:
        """Return whether the kernel may have used names from before a lost connection, now or since that time."""
        return min(self._monotonic(), since_s) < self._all_until_s

    def may_be_stale(self, ino: InodeId, *, since_s: float = NOW, asked: FreshNames = _NO_FRESH_NAMES) -> bool:
        """Return whether a program may have reached the inode by a stale name: its own, or that of an ancestor."""
        return ino != self.root if self.are_unverified(since_s) else self.has_changed_path(ino, since_s, asked)

    def has_changed_path(self, ino: InodeId, since_s: float = NOW, asked: FreshNames = _NO_FRESH_NAMES) -> bool:
        """Like `may_be_stale`, but count only the changes that have been reported."""
        now_s = self._monotonic()
        self._forget_settled(now_s)
        if min(now_s, since_s) < self._settled.lost_until_s:
            return ino != self.root
        settled = self._settled.since(since_s)
        if not self._stale and not settled:
            return False
        if now_s - since_s > SETTLING_S and self.may_have_forgotten(ino, since_s):
            return True  # its parts is not known any more
        candidates = (one for one in self._with_ancestors(ino, asked) if one in self._stale or one in settled)
        return any(one not in asked or not self._is_reached_only_by(one, asked[one], settled) for one in candidates)

    def _is_reached_only_by(self, ino: InodeId, name: Name, settled: Mapping[InodeId, set[Name]]) -> bool:
        """Return whether the kernel can hold no other changed name of the inode.

        It holds one dentry for a directory, and any number for a file.
        """
        return self._is_directory(ino) or self._changed_names(ino, settled) == {name}

    def _changed_names(self, ino: InodeId, settled: Mapping[InodeId, set[Name]]) -> set[Name]:
        """Return the changed names that make, or made, the inode's path possibly stale."""
        pending = self._stale[ino].names if ino in self._stale else ()
        return {*pending, *settled.get(ino, ())}

    def _with_ancestors(self, ino: InodeId, asked: FreshNames) -> Iterator[InodeId]:
        """Yield the inode and the directories through which the kernel reached it, except the root."""
        seen = {self.root}
        pending = [ino]
        while pending:
            if (one := pending.pop()) not in seen:
                seen.add(one)
                yield one
                pending += [parent for parent, _ in self._recent_names(one)]
                if one in asked:  # that name is no longer recorded if it has changed
                    pending.append(asked[one][0])

    def _forget_settled(self, now_s: float) -> None:
        for old in [one for one, why in self._stale.items() if not why.dropping and why.until_s <= now_s]:
            self._settled.add(old, self._stale.pop(old), now_s)
