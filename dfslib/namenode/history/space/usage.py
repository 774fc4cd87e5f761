"""The result of measuring history, and the order in which files give way. Pure. Sizes are in bytes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush, nsmallest
from operator import attrgetter
from typing import Final

from dfslib.model import InodeId, NodeId

_CANDIDATES_MAX: Final = 10_000
_CANDIDATES_MIN: Final = 32
"""The projects share the maximum, but each gets the minimum. Up to twice as many are kept before the rest is cut."""

Files = frozenset[InodeId]
_order: Final = attrgetter("order")


@dataclass(slots=True)
class Gain:
    """The disk space that each datanode would gain, and the part of it that needs no compaction."""

    total: Counter[NodeId] = field(default_factory=Counter)
    whole: Counter[NodeId] = field(default_factory=Counter)

    def add(self, other: Gain) -> None:
        self.total.update(other.total)
        self.whole.update(other.whole)

    def subtract(self, other: Gain) -> None:
        self.total -= other.total
        self.whole -= other.whole

    def of(self, *, can_compact: bool) -> Counter[NodeId]:
        return self.total if can_compact else self.whole


@dataclass(slots=True)
class Candidate:
    """Data that is freed if these files are evicted. There are several if they share it, as copies do.

    `order` is the bit length of the seconds for which the data had lived, and then the time at which that ended.
    """

    files: Files
    project: InodeId
    order: tuple[int, int]
    size: int = 0
    gain: Gain = field(default_factory=Gain)


@dataclass
class Usage:
    """The result of a pass, or of a part of it. The project 0 is everything outside projects."""

    held: Counter[InodeId] = field(default_factory=Counter)
    """By project: the data that versions and snapshots hold and no live file does, without replicas."""
    kept: Counter[InodeId] = field(default_factory=Counter)
    """The part of `held` that a named or scheduled snapshot needs, and that therefore never gives way."""
    charged: Counter[InodeId] = field(default_factory=Counter)
    """The part of `kept` that only the snapshots of clients without admin rights need."""
    evictable: Counter[InodeId] = field(default_factory=Counter)
    """The part of `held` whose eviction would free disk space."""
    frees: Counter[int] = field(default_factory=Counter)
    """By generation: the data that nothing but this snapshot holds."""
    gain: Gain = field(default_factory=Gain)
    """What evicting everything would free."""
    moved_max_bytes: int = 0
    """The most that compaction must move out of one block for that."""
    candidates: dict[InodeId, dict[Files, Candidate]] = field(default_factory=dict)
    """By project: what gives way first. In a large history, they add up to less than `evictable`."""

    @property
    def held_bytes(self) -> int:
        return self.held.total()

    def add(self, other: Usage) -> None:
        self.held.update(other.held)
        self.kept.update(other.kept)
        self.charged.update(other.charged)
        self.frees.update(other.frees)
        self.moved_max_bytes = max(self.moved_max_bytes, other.moved_max_bytes)
        for project, candidates in other.candidates.items():
            for candidate in candidates.values():
                self.add_candidate(candidate)
            limit = max(_CANDIDATES_MIN, _CANDIDATES_MAX // len(self.candidates))
            if len(own := self.candidates[project]) > 2 * limit:
                self.candidates[project] = {one.files: one for one in nsmallest(limit, own.values(), key=_order)}

    def add_candidate(self, candidate: Candidate) -> None:
        self.evictable[candidate.project] += candidate.size
        self.gain.add(candidate.gain)
        known = self.candidates.setdefault(candidate.project, {}).setdefault(candidate.files, candidate)
        if known is not candidate:
            known.size += candidate.size
            known.gain.add(candidate.gain)

    def forget(self, candidate: Candidate) -> None:
        """Take out a candidate that has been evicted, unless it is not listed."""
        if (known := self.candidates.get(candidate.project, {}).pop(candidate.files, None)) is not None:
            self.held[known.project] -= known.size
            self.evictable[known.project] -= known.size
            self.gain.subtract(known.gain)


def in_order(
    evictable: Mapping[InodeId, int], candidates: Mapping[InodeId, Mapping[Files, Candidate]]
) -> Iterator[Candidate]:
    """Yield what gives way next: from the project that then holds most, the data that had lived for the shortest time.

    It stops when that project has no more candidates, so that no other project loses history in its place.
    """
    projects = [(-size, project) for project, size in evictable.items() if size > 0]
    heapify(projects)
    queues: dict[InodeId, Iterator[Candidate]] = {}
    while projects:
        negative_size, project = heappop(projects)
        if project not in queues:
            queues[project] = iter(sorted(candidates.get(project, {}).values(), key=_order))
        if (candidate := next(queues[project], None)) is None:
            return
        yield candidate
        if negative_size + candidate.size < 0:
            heappush(projects, (negative_size + candidate.size, project))
