"""Tests that tell what happens to a cluster, and what holds some minutes later, in simulated time.

Each is run in a process of its own, since a simulation replaces clocks and threads for all of it. `Simulator` is what
tests have of the process that they are forked from; everything is imported there once.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Coroutine
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from dfslib.runtime.checkout import command_of
from tests.deadline import DEADLINE_S
from tests.interleaving import chance
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation, simulate

Story = Callable[[Scene], Coroutine[Any, Any, None]]
_LAST_BYTES: Final = 5000
"""Of the trace of one that fails."""
_known: Final[dict[str, Callable[[Simulation], Coroutine[Any, Any, None]]]] = {}


def scenario(
    datanodes: int = 3, namenodes: int = 1, **settings: str
) -> Callable[[Story], Callable[[Simulator, Path], None]]:
    """Make a test of it, with a cluster of so many datanodes that has begun; the settings are the namenode's."""

    def make(story: Story) -> Callable[[Simulator, Path], None]:
        async def tell(simulation: Simulation) -> None:
            await story(await Scene.begin(simulation.world, namenodes, datanodes, settings))

        def test(simulator: Simulator, tmp_path: Path) -> None:
            simulator.run(story, tmp_path / "trace")

        _known[story.__name__] = tell
        test.__name__, test.__doc__ = story.__name__, story.__doc__
        return test

    return make


class Simulator:
    """The process that scenarios are forked from."""

    def __init__(self) -> None:
        command = [*command_of("tests.simulation"), "--scenarios"]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, story: Story, trace: Path) -> None:
        """Raises AssertionError where it does not hold."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        order = [story.__module__, story.__name__]
        print(json.dumps([*order, chance().getrandbits(32), str(trace)]), file=self._process.stdin, flush=True)
        status = self._process.stdout.readline()
        assert status == "0\n", f"the end of {trace}:\n{trace.read_text()[-_LAST_BYTES:]}"

    def close(self) -> None:
        with self._process:
            assert self._process.stdin is not None
            self._process.stdin.close()
            self._process.wait(DEADLINE_S)


def serve() -> None:
    """In that process: run what stands on each line of the input, and print its exit status."""
    for order in sys.stdin:
        module, name, seed, trace = json.loads(order)
        if not (process := os.fork()):
            with Path(trace).open("w") as output:
                os.dup2(output.fileno(), sys.stdout.fileno())
                import_module(module)
                simulate(seed, output, _known[name])
        print(os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]), flush=True)
