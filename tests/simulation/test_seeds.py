"""Seeds: each gives one history, the same again and again."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Final

from dfslib.runtime.checkout import command_of
from tests.deadline import DEADLINE_S

_NEW_SEEDS_S: Final = 120
"""No other is begun after that."""


def trace(seed: int) -> str:
    """All that has happened. A simulation needs a process of its own."""
    command = [*command_of("tests.simulation"), "--seed", str(seed)]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=10 * DEADLINE_S, env=os.environ | {"PYTHONHASHSEED": "0"}
    )
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr
    return done.stdout


def test_the_same_seed_gives_the_same_trace() -> None:
    first = trace(1)
    assert "everything is mended" in first
    assert trace(1) == first


def test_new_seeds_find_nothing() -> None:
    """Others each time. One that fails prints the end of its trace, and the command that repeats it."""
    command = [*command_of("tests.simulation"), "--seeds", "1000", "--seconds", str(_NEW_SEEDS_S), "--jobs", "1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=10 * DEADLINE_S)
    assert done.returncode == 0, done.stdout[-10_000:] + done.stderr


def test_a_planted_fault_is_found(tmp_path: Path) -> None:
    """Seeds that find nothing mean something only while they can fail. This ends at the first one that does."""
    command = [*command_of("tests.simulation"), "--plant", "second-clone", "--first", "1", "--jobs", "1"]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=10 * DEADLINE_S, env=os.environ | {"TMPDIR": str(tmp_path)}
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "have taken turns" in done.stdout
