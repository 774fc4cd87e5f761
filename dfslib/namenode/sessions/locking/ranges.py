"""An index of locks by byte range. No I/O.

Finding, adding or removing a lock examines a few hundred locks, regardless of the total.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

_RUN_MAX: Final = 256
"""A run with more locks than this is split in two."""


class Owner(NamedTuple):
    session: str
    number: int


class Held(NamedTuple):
    owner: Owner
    write: bool
    start: int
    end: int
    pid: int

    def conflicts_with(self, other: Held) -> bool:
        return (
            self.owner != other.owner
            and (self.write or other.write)
            and self.start <= other.end
            and other.start <= self.end
        )


def _sort_key(lock: Held) -> tuple[int, Owner]:
    return lock.start, lock.owner


class _Run(NamedTuple):
    """Consecutive locks in sort order, and an upper bound on their last bytes."""

    locks: list[Held]
    end: int


class LockRanges:
    """Locks sorted by start and owner. Locks of the same owner never overlap."""

    def __init__(self) -> None:
        self._runs: list[_Run] = []

    def __bool__(self) -> bool:
        return bool(self._runs)

    def __iter__(self) -> Iterator[Held]:
        return (lock for run in self._runs for lock in run.locks)

    def overlapping(self, start: int, end: int) -> Iterator[Held]:
        """Yield the locks that cover any byte of [start, end]."""
        for run in self._runs:
            if run.locks[0].start > end:
                return
            if run.end >= start:
                for lock in run.locks:
                    if lock.start > end:
                        return
                    if lock.end >= start:
                        yield lock

    def add(self, lock: Held) -> None:
        if not self._runs:
            self._runs.append(_Run([lock], lock.end))
            return
        index = self._find(lock)
        run = self._runs[index]
        insort(run.locks, lock, key=_sort_key)
        half = len(run.locks) // 2
        if len(run.locks) > _RUN_MAX:
            self._runs[index : index + 1] = [_run(run.locks[:half]), _run(run.locks[half:])]
        elif lock.end > run.end:
            self._runs[index] = _Run(run.locks, lock.end)

    def remove(self, lock: Held) -> None:
        """Remove a lock. Raises ValueError if it is not present."""
        index = self._find(lock)
        locks = self._runs[index].locks
        at = bisect_right(locks, _sort_key(lock), key=_sort_key) - 1
        if at < 0 or locks[at] != lock:
            raise ValueError(f"{lock} is not held")
        del locks[at]
        if not locks:
            del self._runs[index]

    def keep(self, wanted: Callable[[Held], bool]) -> None:
        """Remove all locks for which `wanted` is false."""
        kept = ([lock for lock in run.locks if wanted(lock)] for run in self._runs)
        self._runs = [_run(locks) for locks in kept if locks]

    def _find(self, lock: Held) -> int:
        """Return the index of the bucket of sorted locks (`_Run`) in which `lock` belongs."""
        return max(0, bisect_right(self._runs, _sort_key(lock), key=lambda run: _sort_key(run.locks[0])) - 1)


def _run(locks: list[Held]) -> _Run:
    return _Run(locks, max(lock.end for lock in locks))
