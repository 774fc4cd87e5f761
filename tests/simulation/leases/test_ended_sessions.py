"""A session that has ended keeps its directories until that is committed. Who wants one waits, and does not spin."""

from __future__ import annotations

from asyncio import Event, sleep
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.errors import Unavailable
from dfslib.model import ROOT
from dfslib.namenode.sessions.table import Sessions
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_lost_writes import mount_with_directory


async def waited_s(scene: Scene, commit_s: float) -> float:
    """By another mount that looks such a directory up."""
    mount, _ = await mount_with_directory(scene)
    other = Mount(scene.world, 5, completes=False)
    await other.start()
    is_ending, finish = Event(), Sessions._finish

    async def finish_late(*arguments: Any) -> None:
        is_ending.set()
        await sleep(commit_s)
        await finish(*arguments)

    with patch.object(Sessions, "_finish", finish_late):
        scene.world.network.cut(mount.process, scene.namenode.process)
        await is_ending.wait()
        began_s = scene.world.loop.time()
        await scene.world.run(other.process, other.vfs.lookup(caller(), ROOT, b"d"))
    return scene.world.loop.time() - began_s


@scenario(1, DFS_SESSION_GRACE="5")
async def test_the_commit_is_slow(scene: Scene) -> None:
    assert 2 <= await waited_s(scene, 2) < 3


@scenario(1, DFS_SESSION_GRACE="5")
async def test_nobody_goes_on_before_the_commit(scene: Scene) -> None:
    """Until then the mount could resume its session with the next namenode."""
    with pytest.raises(Unavailable):
        await waited_s(scene, 1000)
