"""A leader that gives up leading waits for its changes, unless somebody knows that they cannot end."""

from __future__ import annotations

import asyncio

import pytest

from dfslib.namenode.replication.group.handover import Handover
from tests.deadline import DEADLINE_S

SHORT_S = 0.01


def leave_beside_a_change(timeout_s: float, *, hurry: list[str], take_time: list[str]) -> None:
    async def leave() -> None:
        handover = Handover(timeout_s)
        for who in hurry:
            handover.hurry(who)
        for who in take_time:
            handover.take_time(who)
        with handover.change():
            async with asyncio.timeout(DEADLINE_S), handover.leaving():
                pass

    asyncio.run(leave())


def test_nobody_takes_back_the_hurry_of_another(caplog: pytest.LogCaptureFixture) -> None:
    leave_beside_a_change(DEADLINE_S / 10, hurry=["log", "disk"], take_time=["disk", "disk"])
    assert "changes abandoned" not in caplog.text, "it has waited until its time was over"


def test_changes_are_waited_for_again_once_nobody_hurries(caplog: pytest.LogCaptureFixture) -> None:
    leave_beside_a_change(SHORT_S, hurry=["disk", "disk"], take_time=["disk"])
    assert "changes abandoned" in caplog.text
