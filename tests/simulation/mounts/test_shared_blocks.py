"""Whatever shares the blocks of a file that a mount has closed without fsync survives a power cut once acknowledged."""

from __future__ import annotations

import os
from asyncio import sleep

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from tests.simulation.harness.clients import close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene

CONTENT = b"x" * 3_000_000
without_standby = scenario(2, DFS_LOG_COPIES="0")
"""The syncs of a standby log would also write the blocks."""


async def close_unsynced(scene: Scene) -> None:
    """Write /source on a mount, once the datanodes' first syncs are over."""

    async def write(vfs: VFS) -> None:
        _, opened = await vfs.create(caller(), ROOT, b"source", 0o644, os.O_WRONLY | os.O_CREAT)
        await vfs.write(caller(), opened.handle, 0, CONTENT, append=False)
        await close(vfs, opened.handle)

    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    await sleep(20)
    await scene.world.run(mount.process, write(mount.vfs))


async def require_durable(scene: Scene, request: str, path: str) -> None:
    assert (await scene.call("POST", request)).status in (200, 201)
    for server in scene.cluster.servers:
        server.kill(loses_power=True, away_s=2)
        server.process.end()
    await sleep(25)
    assert await scene.read(path) == CONTENT


@without_standby
async def test_a_copy_is_durable(scene: Scene) -> None:
    await scene.write("/copy", b"old")
    await close_unsynced(scene)
    await require_durable(scene, "/fs/source?op=copy&to=/copy", "/copy")


@without_standby
async def test_a_move_into_a_project_is_durable(scene: Scene) -> None:
    assert (await scene.call("POST", "/projects/team")).status == 201
    await close_unsynced(scene)
    await require_durable(scene, "/fs/source?op=rename&to=/team/moved", "/team/moved")


@without_standby
async def test_a_named_snapshot_is_durable(scene: Scene) -> None:
    await close_unsynced(scene)
    await require_durable(scene, "/snapshots/?name=named", "/.snapshots/named/source")


@without_standby
async def test_a_restore_from_a_version_is_durable(scene: Scene) -> None:
    await close_unsynced(scene)
    assert (await scene.call("DELETE", "/fs/source")).status == 204
    await require_durable(scene, "/history/source?op=restore&to=/restored", "/restored")
