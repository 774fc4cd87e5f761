"""Answers are late, or a namenode and its mounts lose each other for less than its grace: no session ends."""

from __future__ import annotations

from asyncio import sleep
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from random import Random
from typing import Any, Final
from unittest.mock import patch

from dfslib.wire import session as wire
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.scene import Scene

GRACE_S: Final = 60
"""What the namenode needs as DFS_SESSION_GRACE for that."""
_AWAY_S: Final = (0.1, 0.1, 3.0, 22.0)
"""The last one is longer than a call waits."""


async def disturb(scene: Scene, mounts: list[Mount], chance: Random) -> None:
    """In the midst of the work; then all is mended."""
    network, ends = scene.world.network, [scene.namenode.process, chance.choice(mounts).process]
    network.delay_s = chance.choice((0.001, 0.001, 0.02))
    scene.namenode.disk.slowness = chance.choice((1.0, 1.0, 30.0))
    await sleep(chance.uniform(0, 0.2))
    if chance.random() < 0.5:
        chance.shuffle(ends)
        scene.world.tell(f"nothing comes from {ends[0]} to {ends[1]}")
        network.cut(*ends)
        await sleep(chance.choice(_AWAY_S))
    if chance.random() < 0.7:
        scene.kill(scene.namenode)
        await sleep(chance.choice(_AWAY_S))
        scene.namenode.start()
    else:
        network.reset_between(*ends)
    network.mend()
    for _ in range(chance.choice((0, 0, 1, 3))):  # a mount may be telling what it has open
        await sleep(chance.uniform(0, 0.3))
        if chance.random() < 0.5:
            network.reset_between(*ends)
        else:
            scene.kill(scene.namenode)
            scene.namenode.start()
    scene.world.tell("everything is mended")


def late_layouts(mount: Mount, chance: Random, pause: Callable[[], Awaitable[None]]) -> AbstractContextManager[object]:
    """Other answers overtake half of the mount's layouts, as they do a long one."""
    call = mount.vfs._session.call

    async def late(operation: wire.Operation, **options: Any) -> wire.Result:
        answer = await call(operation, **options)
        if isinstance(operation, wire.GetLayout) and chance.random() < 0.5:
            await pause()
        return answer

    return patch.object(mount.vfs._session, "call", late)
