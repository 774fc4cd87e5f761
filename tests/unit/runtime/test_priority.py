"""Background work keeps to its part of the time."""

from __future__ import annotations

import pytest

from dfslib.runtime.priority import Share


def rests_behind(steps_s: list[float], part: float) -> list[float]:
    passed_s: list[float] = []
    share = Share(part, lambda: sum(passed_s), passed_s.append)
    for step_s in steps_s:
        passed_s.append(step_s)
        share.rest()
    return passed_s[1::2]


def test_each_rest_makes_up_for_its_own_step() -> None:
    assert rests_behind([0.001, 0.01, 0.0], 0.25) == pytest.approx([0.003, 0.03, 0.0])


def test_who_has_all_the_time_does_not_rest() -> None:
    assert rests_behind([0.001, 5.0], 1.0) == [0.0, 0.0]


def test_a_process_that_was_stopped_goes_on_soon() -> None:
    assert rests_behind([3600.0], 0.25) == [0.1]
