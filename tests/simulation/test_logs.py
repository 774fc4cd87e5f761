"""Files that grow by a line at a time."""

from __future__ import annotations

import os
from asyncio import sleep

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene, blocks

_LINES = [b"line %d\n" % number for number in range(120)]


@scenario(2, DFS_GARBAGE_DELAY="2")
async def test_logs_do_not_keep_a_block_for_each_line(scene: Scene) -> None:
    """One is written and followed through a mount, which is not told that its bytes move; one comes over HTTP."""
    mount = Mount(scene.world, 0, completes=True)
    await mount.start()
    await scene.write("/posted", b"")

    async def write(vfs: VFS) -> None:
        _, opened = await vfs.create(caller(), ROOT, b"written", 0o644, os.O_RDWR | os.O_CREAT | os.O_APPEND)
        written = b""
        for line in _LINES:
            await vfs.write(caller(), opened.handle, len(written), line, append=True)
            written += line
            await scene.call("POST", "/fs/posted?op=append", line.upper())
            await sleep(1.1)
            assert b"".join(await vfs.read(opened.handle, 0, 10_000)) == written

    await scene.world.run(mount.process, write(mount.vfs))
    await sleep(15)
    assert len(blocks(scene.datanodes[0])) < len(_LINES) / 5
    assert await scene.read("/written") == b"".join(_LINES)
    assert await scene.read("/posted") == b"".join(_LINES).upper()
    assert await scene.is_healthy()
