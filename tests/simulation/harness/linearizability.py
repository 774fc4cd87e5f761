"""Whether a history of operations can be told one after the other: the search of Wing and Gong, with a memory.

J. Wing, C. Gong: Testing and verifying concurrent objects (1993); the memory of states is G. Lowe's (2017).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Sequence
from typing import Final, NamedTuple, TypeVar

State = TypeVar("State", bound=Hashable)

_VISITS_MAX: Final = 300_000
"""Some seconds. A history with many operations of unknown outcome may need more; then nothing is said of it."""


class Operation(NamedTuple):
    """`returned` is infinite where nobody knows whether it was done: it may be at any time, or never."""

    called: float
    returned: float
    name: str
    arguments: tuple[str, ...]
    result: Hashable = None
    by: str = ""

    @property
    def is_known(self) -> bool:
        return self.returned < math.inf


def doubt(history: list[Operation], by: str, since_s: float) -> None:
    """What these have done since may be gone, and what they saw may be seen by nobody else."""
    for at, one in enumerate(history):
        if one.by == by and since_s <= one.returned:
            history[at] = one._replace(returned=math.inf)


def first_wrong(
    history: Sequence[Operation], initial: State, do: Callable[[State, Operation], tuple[State, Hashable]]
) -> Operation | None:
    """The operation behind which no order explains the history any more; None where one explains all of it.

    `do` gives the state after an operation, and what its result has to be.
    """
    operations = sorted(history, key=lambda one: (one.called, one.returned))
    known = sum(1 << number for number, one in enumerate(operations) if one.is_known)
    seen: set[tuple[int, State]] = set()
    stack = [(0, initial)]
    furthest = (-math.inf, 0)
    while stack:
        done, state = stack.pop()
        if done & known == known:
            return None
        if (done, state) in seen:
            continue
        seen.add((done, state))
        if len(seen) > _VISITS_MAX:
            return None
        earliest = math.inf  # whatever has returned before another was called comes before it
        following = []
        for number in range(_first_left(done), len(operations)):
            one = operations[number]
            if one.called > earliest:
                break
            if not done >> number & 1:
                following.append(number)
                earliest = min(earliest, one.returned)
        furthest = max(furthest, min((operations[number].returned, number) for number in following))
        for number in reversed(following):
            after, result = do(state, operations[number])
            if not operations[number].is_known or result == operations[number].result:
                stack.append((done | 1 << number, after))
    return operations[furthest[1]]


def _first_left(done: int) -> int:
    """The lowest bit that is not set."""
    return (~done & done + 1).bit_length() - 1
