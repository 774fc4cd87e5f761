"""The checker of histories knows what can be and what cannot."""

from __future__ import annotations

import math

from tests.simulation.harness.linearizability import Operation, first_wrong
from tests.simulation.trials import registers
from tests.simulation.trials.registers import MISSING, NAMES, do

EMPTY = ("",) * len(NAMES)


def put(called: float, returned: float, value: str) -> Operation:
    return Operation(called, returned, "put", ("a", value))


def get(called: float, returned: float, value: str) -> Operation:
    return Operation(called, returned, "get", ("a",), value)


def is_explained(*history: Operation) -> bool:
    return first_wrong(history, EMPTY, do) is None


def test_a_read_sees_what_was_written_before_or_meanwhile() -> None:
    assert is_explained(put(0, 1, "1"), get(2, 3, "1"))
    assert is_explained(put(0, 5, "1"), get(1, 2, MISSING), get(3, 4, "1"))
    assert not is_explained(put(0, 1, "1"), get(2, 3, MISSING))
    assert not is_explained(put(0, 5, "1"), get(1, 2, "1"), get(3, 4, MISSING))


def test_what_nobody_knows_of_may_come_late_or_never() -> None:
    assert is_explained(put(0, math.inf, "1"), get(2, 3, MISSING), get(4, 5, "1"))
    assert is_explained(put(0, math.inf, "1"), get(2, 3, MISSING))
    assert not is_explained(put(0, math.inf, "1"), get(2, 3, "1"), get(4, 5, MISSING))


def test_a_rename_takes_a_content_from_one_name_to_the_other() -> None:
    rename = Operation(2, 3, "rename", ("a", "b"))
    seen = Operation(4, 5, "get", ("b",), "1")
    assert is_explained(put(0, 1, "1"), rename, seen, get(6, 7, MISSING))
    assert not is_explained(put(0, 1, "1"), rename, seen, get(6, 7, "1"))
    assert not is_explained(put(0, 1, "1"), rename._replace(result=MISSING))


def test_it_names_the_operation_that_cannot_be() -> None:
    wrong = get(2, 3, MISSING)
    assert first_wrong([put(0, 1, "1"), wrong, put(4, 5, "2")], EMPTY, do) == wrong


def test_it_names_a_slow_operation_that_cannot_be_and_not_the_last_one_meanwhile() -> None:
    wrong = get(0, 9, "written by nobody")
    assert first_wrong([wrong, put(1, 2, "1"), get(3, 4, "1")], EMPTY, do) == wrong


def test_only_a_program_that_was_overtaken_reads_what_was_put_under_another_name() -> None:
    def may_read(called: float, by: str) -> bool:
        history = [
            Operation(0, 1, "put", ("a", "old"), None, "client0"),
            Operation(3, 4, "rename", ("a", "b"), None, "client0"),
            Operation(5, 6, "put", ("b", "new"), None, "client0"),
            Operation(called, 9, "get", ("a",), "new", by),
        ]
        return not registers.check({"folder": history})

    assert (may_read(2, "mount0"), may_read(7, "mount0"), may_read(2, "client1")) == (True, False, False)
