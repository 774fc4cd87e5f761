"""Repeats the measurement of history in a thread, as often as it is worth its cost."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from dfslib.model import BlockId, InodeId
from dfslib.namenode.history.snapshots import table
from dfslib.namenode.history.space import measuring
from dfslib.namenode.history.space.usage import Candidate, Usage, in_order
from dfslib.tree import versions
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn

_LONG_PASS_S: Final = 5.0
_REQUEST_S: Final = 1.0
"""How long a request measures before it takes the previous result."""
_AGE_MIN_S: Final = 5.0
_AGE_MAX_S: Final = 300.0
_FEW_VERSIONS: Final = 50
"""While nobody needs it, a result is renewed after the longer time, unless there are only this many versions. Otherwise
measuring would cost more than deleting small files does.
"""
_NOTABLE_BYTES: Final = 32 << 20
"""A result is renewed after the shortest time if history has grown or shrunk by this much."""


class _Counters(NamedTuple):
    """What the metadata says about history without a measurement. `size_bytes` counts shared blocks repeatedly."""

    generation: int = 0
    snapshots: int = 0
    versions: int = 0
    size_bytes: int = 0


def _read_counters(txn: ReadTxn) -> _Counters:
    head, held = table.get_head(txn), [one for _, one in versions.scan_held(txn)]
    size_bytes = head.held_bytes + sum(one.bytes for one in held)
    return _Counters(head.generation, head.snapshots, sum(one.files for one in held), size_bytes)


@dataclass
class _Pass:
    began_s: float
    commit: int
    counters: _Counters
    position: measuring.Position
    usage: Usage = field(default_factory=Usage)
    examined: set[BlockId] = field(default_factory=set)
    measured_s: float = 0.0


class Meter:
    """Measures as far as its callers give it time, and only after a commit.

    `settle` turns the files that have just been deleted into versions, shadows or garbage. Until then they look live.
    """

    def __init__(
        self, engine: MetadataEngine, monotonic: Callable[[], float], settle: Callable[[], Awaitable[object]]
    ) -> None:
        self._engine = engine
        self._monotonic = monotonic
        self._settle = settle
        self._lock = asyncio.Lock()
        self._last = _Pass(float("-inf"), -1, _Counters(), measuring.Position(()))
        self._running: _Pass | None = None
        self._checked_s = self._settled_s = float("-inf")
        self.is_watched = False
        """Whether quotas depend on the result. It is then renewed as soon as the size of history changes."""

    @property
    def complete(self) -> Usage:
        """The last result."""
        return self._last.usage

    @property
    def usage(self) -> Usage:
        """The last result. In a large history, the unfinished one if that has already found more to gain."""
        running, last = self._running, self._last.usage
        is_long = running is not None and self._monotonic() - running.began_s > _LONG_PASS_S
        return (
            running.usage if running and is_long and running.usage.evictable.total() > last.evictable.total() else last
        )

    @property
    def seen_s(self) -> float:
        """The monotonic time up to which the last result reflects all commits."""
        return self._monotonic() if self._last.commit == self._engine.history.head.number else self._last.began_s

    @property
    def as_of_s(self) -> float:
        """The time up to which it also reflects the files that had just been deleted."""
        return min(self._settled_s, self.seen_s)

    def history_of(self, project: InodeId) -> tuple[int, int]:
        """Return the bytes of a project's history, and those of them that never give way."""
        return self._last.usage.held[project], self._last.usage.kept[project]

    def candidates(self) -> Iterator[Candidate]:
        """Yield what gives way next. If a project's candidates are used up, the unfinished pass has further ones."""
        usage, further = self.usage, self._running.usage.candidates if self._running else {}
        return in_order(usage.evictable, further | {one: some for one, some in usage.candidates.items() if some})

    def forget(self, evicted: Iterable[Candidate]) -> None:
        """Take evicted candidates out of the results, which may stay in use for long."""
        for candidate in evicted:
            for measured in filter(None, (self._last, self._running)):
                measured.usage.forget(candidate)

    async def advance(self, for_s: float, *, is_needed: bool = True) -> None:
        """Measure for about `for_s` seconds at most. Unless it `is_needed`, a new pass begins only when one is due."""
        if is_needed:
            settled_s = self._monotonic()
            await self._settle()
            self._settled_s = max(self._settled_s, settled_s)
        until_s = self._monotonic() + for_s
        async with self._lock:
            if self._running is None:
                self._begin(is_needed)
            while running := self._running:
                step, began_s = partial(measuring.measure_some, running.position, running.examined), self._monotonic()
                usage, shared, position = await asyncio.to_thread(self._engine.read, step)
                running.usage.add(usage)
                running.examined |= shared
                running.measured_s += self._monotonic() - began_s
                if position is None:
                    running.examined = set()
                    self._last, self._running = running, None
                else:
                    running.position = position
                if self._monotonic() >= until_s:
                    return

    def _begin(self, is_needed: bool) -> None:
        now_s, commit, last = self._monotonic(), self._engine.history.head.number, self._last
        is_early = not (is_needed or self.is_watched) and now_s - self._checked_s < _AGE_MIN_S
        if commit == last.commit or is_early:
            return
        self._checked_s = now_s
        new, old = self._engine.read(_read_counters), last.counters
        is_similar = (new.generation, new.snapshots) == (old.generation, old.snapshots)
        is_similar = is_similar and abs(new.size_bytes - old.size_bytes) < (1 if self.is_watched else _NOTABLE_BYTES)
        is_cheap = new.versions <= _FEW_VERSIONS
        if not new.size_bytes:
            self._last = _Pass(now_s, commit, new, last.position)
        elif is_needed or not is_similar or is_cheap or now_s - last.began_s >= _AGE_MAX_S:
            self._running = _Pass(now_s, commit, new, self._engine.read(measuring.start))

    async def refresh(self) -> None:
        """Bring the result up to date for a request, unless the history is too large for that."""
        began_s = self._monotonic()
        for _ in range(2):  # a pass that was already running may miss the latest commits
            if self._last.measured_s < _REQUEST_S:
                await self.advance(began_s + _REQUEST_S - self._monotonic())
            if self.as_of_s >= began_s or self._monotonic() >= began_s + _REQUEST_S:
                return

    async def sizes(self) -> Mapping[int, int]:
        """Return the bytes that deleting each snapshot would free, by generation. Unmeasured ones are missing."""
        await self.refresh()
        last, snapshots = self._last, self._engine.read(table.read_all)
        measured = (one.generation for one in snapshots if one.generation <= last.counters.generation)
        return {generation: last.usage.frees[generation] for generation in measured}
