"""Locks by the bytes that they cover. Pure.

Finding, adding and removing one looks at some hundred of them, however many there are.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

_RUN_MAX: Final = 256
"""Locks in one run; a run that has more becomes two."""


class Owner(NamedTuple):
    session: str
    number: int


class Held(NamedTuple):
    owner: Owner
    write: bool
    start: int
    end: int
    pid: int

    def stands_against(self, other: Held) -> bool:
        return (
            self.owner != other.owner
            and (self.write or other.write)
            and self.start <= other.end
            and other.start <= self.end
        )


def _place_of(lock: Held) -> tuple[int, Owner]:
    return lock.start, lock.owner


class _Run(NamedTuple):
    """Some neighbours in the order of all, and where the last byte of any of them is, or was."""

    locks: list[Held]
    end: int


class LockRanges:
    """Sorted by start and owner. No two locks of one owner meet."""

    def __init__(self) -> None:
        self._runs: list[_Run] = []

    def __bool__(self) -> bool:
        return bool(self._runs)

    def __iter__(self) -> Iterator[Held]:
        return (lock for run in self._runs for lock in run.locks)

    def meeting(self, start: int, end: int) -> Iterator[Held]:
        """Those that cover any byte of [start, end]."""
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
        insort(run.locks, lock, key=_place_of)
        half = len(run.locks) // 2
        if len(run.locks) > _RUN_MAX:
            self._runs[index : index + 1] = [_run(run.locks[:half]), _run(run.locks[half:])]
        elif lock.end > run.end:
            self._runs[index] = _Run(run.locks, lock.end)

    def remove(self, lock: Held) -> None:
        """Raises ValueError where it is not here."""
        index = self._find(lock)
        locks = self._runs[index].locks
        at = bisect_right(locks, _place_of(lock), key=_place_of) - 1
        if at < 0 or locks[at] != lock:
            raise ValueError(f"{lock} is not held")
        del locks[at]
        if not locks:
            del self._runs[index]

    def keep(self, wanted: Callable[[Held], bool]) -> None:
        """Remove all others."""
        kept = ([lock for lock in run.locks if wanted(lock)] for run in self._runs)
        self._runs = [_run(locks) for locks in kept if locks]

    def _find(self, lock: Held) -> int:
        """The run in which the lock is, or is to be."""
        return max(0, bisect_right(self._runs, _place_of(lock), key=lambda run: _place_of(run.locks[0])) - 1)


def _run(locks: list[Held]) -> _Run:
    return _Run(locks, max(lock.end for lock in locks))
