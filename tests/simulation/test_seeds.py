"""Seeds: each gives one history, the same again and again."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
from contextvars import copy_context
from pathlib import Path
from typing import Final

import pytest

from dfslib.runtime.checkout import command_of
from tests.deadline import DEADLINE_S
from tests.simulation.harness import threads
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.processes import CURRENT, Process
from tests.simulation.harness.scenario import Simulator, scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.trials.trial import TRIALS

_NEW_SEEDS_S: Final = {"any": 120, "group": 40}
"""How long a trial tries new seeds. The narrow trials, whose seeds are short, get `_NARROW_S`."""
_NARROW_S: Final = 15
_QUICK: Final = ("any", "orders", "locks", "opens", "reads")
"""The trials whose fixed seeds `make test` runs."""


def trace(seed: int) -> str:
    """All that has happened. A simulation needs a process of its own."""
    command = [*command_of("tests.simulation"), "--seed", str(seed)]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=10 * DEADLINE_S, env=os.environ | {"PYTHONHASHSEED": "0"}
    )
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr
    return done.stdout


@pytest.mark.slow
def test_the_same_seed_gives_the_same_trace() -> None:
    first = trace(1)
    assert "everything is mended" in first
    assert trace(1) == first


def require_no_finding(trial: str, *options: str) -> None:
    """A seed that fails prints the end of its trace, and the command that repeats it."""
    command = [*command_of("tests.simulation"), "--trial", trial, "--jobs", "1", *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=10 * DEADLINE_S)
    assert done.returncode == 0, done.stdout[-10_000:] + done.stderr


@pytest.mark.parametrize(
    "trial", [pytest.param(trial, marks=() if trial in _QUICK else pytest.mark.slow) for trial in TRIALS]
)
def test_fixed_seeds_find_nothing(trial: str) -> None:
    require_no_finding(trial, "--first", "2", "--seeds", "2")


@pytest.mark.seeds
@pytest.mark.parametrize("trial", TRIALS)
def test_new_seeds_find_nothing(trial: str) -> None:
    require_no_finding(trial, "--seeds", "1000", "--seconds", str(_NEW_SEEDS_S.get(trial, _NARROW_S)))


@pytest.mark.plants
def test_a_planted_fault_is_found(tmp_path: Path) -> None:
    """Seeds that find nothing mean something only while they can fail. This ends at the first one that does."""
    command = [*command_of("tests.simulation"), "--plant", "second-clone", "--first", "1", "--jobs", "1"]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=10 * DEADLINE_S, env=os.environ | {"TMPDIR": str(tmp_path)}
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert "have taken turns" in done.stdout
    assert done.stdout.endswith("the plant second-clone is found\n")


def test_a_seed_that_the_timer_ends_has_found_no_plant(tmp_path: Path) -> None:
    command = [*command_of("tests.simulation"), "--plant", "second-clone", "--seeds", "2", "--stuck", "0.001"]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=10 * DEADLINE_S, env=os.environ | {"TMPDIR": str(tmp_path)}
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert done.stdout.endswith("0 failed, 2 without a verdict\nthe plant second-clone is not found\n")


_WITH_A_TRIAL_THAT_FAILS: Final = """
from tests.simulation.__main__ import TRIALS, main

async def fail(simulation):
    raise AssertionError

TRIALS["any"] = fail
raise SystemExit(main())
"""


def test_a_seed_that_fails_anyway_has_found_no_plant(tmp_path: Path) -> None:
    command = [sys.executable, "-c", _WITH_A_TRIAL_THAT_FAILS, "--plant", "second-clone", "--seeds", "1"]
    environment = os.environ | {"TMPDIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    done = subprocess.run(command, capture_output=True, text=True, timeout=10 * DEADLINE_S, env=environment)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "FAILED, ALSO WITHOUT THE PLANT" in done.stdout
    assert done.stdout.endswith("the plant second-clone is not found\n")


@scenario(1)
async def wait_for_nobody(scene: Scene) -> None:
    for server in scene.cluster.servers:
        scene.kill(server)
    await asyncio.Event().wait()


def test_what_waits_for_ever_ends_in_simulated_time(simulator: Simulator, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=r"no end within 900 s of simulated time: it waits in .*wait_for_nobody"):
        wait_for_nobody(simulator, tmp_path)


@scenario(1)
async def wait_for_a_mount_without_a_namenode(scene: Scene) -> None:
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    mount.kill(silently=False, away_s=1)
    for server in scene.cluster.servers:
        scene.kill(server)
    await mount.is_there.wait()


def test_a_mount_that_cannot_begin_again_ends_the_seed(simulator: Simulator, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="mount0 has not begun for 300 s"):
        wait_for_a_mount_without_a_namenode(simulator, tmp_path)


@scenario(1)
async def test_a_dead_process_finishes_no_task_however_that_was_made(scene: Scene) -> None:
    process, context, steps = Process("program", "10.0.0.2"), copy_context(), []

    async def wait() -> None:
        try:
            steps.append("begun")
            await asyncio.Event().wait()
        finally:
            steps.append("finished")

    context.run(CURRENT.set, process)
    context.run(asyncio.create_task, wait())
    context.run(asyncio.Task, wait())
    await asyncio.sleep(0)
    process.end()
    gc.collect()
    assert steps == ["begun", "begun"]


@scenario(1)
async def test_the_loop_gets_a_lock_though_another_thread_sleeps_again_and_again(scene: Scene) -> None:
    lock, is_over = threads.Lock(), threads.Event()

    def hold() -> None:
        with lock:
            threads.sleep(10)

    def doze() -> None:
        for _ in range(1000):
            if is_over.wait(0.5):
                return
        raise AssertionError("the loop has waited for this thread alone")

    both = asyncio.gather(asyncio.to_thread(hold), asyncio.to_thread(doze))
    await asyncio.sleep(0.1)
    with lock:
        is_over.set()
    await both


@scenario(1)
async def test_the_shortest_wait_takes_time(scene: Scene) -> None:
    def wait() -> float:
        began_s = scene.world.loop.time()
        threads.sleep(1e-20)
        return scene.world.loop.time() - began_s

    assert await asyncio.to_thread(wait) > 0
    began_s = scene.world.loop.time()
    await asyncio.sleep(1e-20)
    assert scene.world.loop.time() > began_s
