"""Common operations must not get more expensive unnoticed."""

import subprocess

from dfslib.runtime.checkout import command_of
from tests.simulation.calls import over_budget


def test_no_operation_exceeds_its_recorded_calls():
    result = subprocess.run([*command_of("tests.simulation"), "--calls"], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "append+fsync" in result.stdout


def test_budget_is_15_percent_above_the_record():
    recorded = {"PUT": {"namenode": 200, "mount": 0}}
    assert not over_budget({"PUT": {"namenode": 229, "mount": 3}}, recorded)
    assert over_budget({"PUT": {"namenode": 231, "mount": 3}}, recorded) == [
        "PUT costs the namenode 231 calls instead of 200"
    ]
