"""`dfs balance` against a namenode whose answers the test writes."""

from __future__ import annotations

import json

import pytest

from dfslib.cli import balance
from dfslib.wire.balance import BalanceBody, DiskBody
from tests.unit.cli.test_administration import script  # noqa: F401 - a fixture


def answer(state, to_move=0, reason=""):
    disks = [DiskBody(["a" * 32], "x", 1000, 900, -to_move), DiskBody(["b" * 32, "c" * 32], "y", 1000, 0, to_move)]
    return BalanceBody(state, reason, to_move, 0, 0, 1000, disks)


@pytest.fixture
def answers(script, monkeypatch):  # noqa: F811
    monkeypatch.setattr(balance.Invocation, "pause", lambda self, seconds: None)
    return script


def test_it_follows_the_moves_to_their_end(run, answers):
    waiting = answer("waiting", 100, "repair is copying blocks")
    answers(answer("moving", 400), answer("moving", 400), waiting, answer("balanced"))
    result = run("balance")
    assert result.status == 0
    assert [" ".join(line.split()) for line in result.out.splitlines()[1:]] == [
        "aaaaaaaa x 1000 900 90% -400 50%",
        "bbbbbbbb,cccccccc y 1000 0 0% +400 40%",
        "moving: 400 left, about 1 min",
        "waiting: 100 to move, but repair is copying blocks",
        "balanced: all disks are within 10 points of each other",
    ]


def test_a_dry_run_does_not_wait(run, answers):
    answers(answer("moving", 400))
    result = run("balance", "--dry-run", "--json")
    assert (result.status, json.loads(result.out)["to_move"]) == (0, 400)


@pytest.mark.parametrize("state", ["limited", "off"])
def test_it_fails_if_the_disks_will_stay_uneven(run, answers, state):
    answers(answer(state, reason="the reason"))
    result = run("balance")
    assert result.status == 1
    assert "the reason" in result.out
