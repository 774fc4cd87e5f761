"""Names as registers: each holds one whole content, or none, whoever asks, by HTTP or through a mount."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Sequence

from tests.simulation.harness.linearizability import Operation, first_wrong

NAMES = ("a", "b", "c")
"""In each folder."""
MISSING = "missing"
Folder = tuple[str, ...]
"""What each of the names holds; "" for none."""


def do(state: Folder, operation: Operation) -> tuple[Folder, Hashable]:
    """What an operation makes of a folder, and answers."""
    at = NAMES.index(operation.arguments[0])
    new = list(state)
    if operation.name == "put":
        new[at] = operation.arguments[1]
        return tuple(new), None
    if not state[at]:
        return state, MISSING
    if operation.name == "exchange":
        other = NAMES.index(operation.arguments[1])
        new[at], new[other] = state[other], state[at]
        return (tuple(new), None) if state[other] else (state, MISSING)
    if operation.name == "get":
        return state, state[at]
    new[at] = ""
    if operation.name == "rename":
        new[NAMES.index(operation.arguments[1])] = state[at]
    return tuple(new), None


def check(histories: dict[str, list[Operation]]) -> list[str]:
    """What is wrong, by folder."""
    return [
        f"/{folder}: no order of the operations explains {describe(wrong)}\n" + explain(history, wrong)
        for folder, history in histories.items()
        if (wrong := first_wrong(_in_one_step(history), ("",) * len(NAMES), do)) is not None
    ]


def _in_one_step(history: Sequence[Operation]) -> list[Operation]:
    """Without the reads that cannot be taken for one step. A program on a mount opens a file and then reads it, and a
    PUT keeps the inode: so it gets what was put under another name, where the file was moved there in between."""
    puts = {one.arguments[1]: one for one in history if one.name == "put" and one.by.startswith("client")}

    def is_overtaken(one: Operation) -> bool:
        put = puts.get(str(one.result)) if one.name == "get" and one.by.startswith("mount") else None
        return put is not None and put.arguments[0] != one.arguments[0] and put.returned > one.called

    return [one for one in history if not is_overtaken(one)]


def explain(history: Sequence[Operation], wrong: Operation) -> str:
    """What was done before, as far as it can have a part in it."""
    before = [one for one in sorted(history, key=lambda one: one.called) if one.called <= wrong.returned]
    return "\n".join(f"    {describe(one)}" for one in before[-25:])


def describe(one: Operation) -> str:
    until = f"{one.returned:.4f}" if one.is_known else "?"
    return f"{one.called:.4f}-{until} {one.name} {' '.join(one.arguments)} -> {one.result or 'done'}"


Histories = defaultdict[str, list[Operation]]
