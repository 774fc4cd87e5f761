"""The clocks of a process that simulates a cluster: those of its event loop, and before that the real ones.

Servers and mounts are handed theirs (ports.py). Libraries and clients take them from `time`, where `patch` puts them:
nothing of DFS may be imported before that, nor here.
"""

from __future__ import annotations

import sys
import time
from typing import Final

from tests.simulation.harness.loop import BEGIN_S, SimulatedLoop
from tests.simulation.harness.processes import CURRENT, Process

_EPOCH_NS: Final = 1_700_000_000 * 10**9
"""Where wall clocks begin."""

_real_monotonic: Final = time.monotonic
_loop: list[SimulatedLoop] = []


def monotonic_s(process: Process) -> float:
    """As its host has it."""
    if not _loop:
        return _real_monotonic()
    now_s = _loop[0].now_s
    return now_s + (now_s - BEGIN_S) * process.drift


def wall_ns(process: Process) -> int:
    """As its host has it."""
    return _EPOCH_NS + int(monotonic_s(process) * 1e9) + process.wall_offset_ns


def patch() -> None:
    """Before anything of DFS is imported. Raises AssertionError where it is too late."""
    early = {name for name in sys.modules if name.startswith("dfslib.")} - {"dfslib.runtime", "dfslib.runtime.checkout"}
    assert not early, f"these have taken the real clocks: {early}"

    def monotonic() -> float:
        return monotonic_s(CURRENT.get())

    def time_ns() -> int:
        return wall_ns(CURRENT.get())

    time.monotonic = monotonic
    time.perf_counter = monotonic
    time.time_ns = time_ns
    time.time = lambda: time_ns() / 1e9


def follow(loop: SimulatedLoop) -> None:
    """From now on the clocks are this loop's."""
    _loop.append(loop)
