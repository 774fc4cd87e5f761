"""Files that grow by a line at a time."""

from __future__ import annotations

import os
from asyncio import sleep
from unittest.mock import patch

import aiohttp

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.tails import Tails
from tests.simulation.harness.cluster import PORT, Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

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


async def begin_log(scene: Scene, replication: str) -> bytes:
    """A long file, with pieces at its end that are too few to be merged."""
    content = b"x" * (30 << 20)
    await scene.call("PUT", f"/fs/top/log?parents=true&replication={replication}", content)
    return content + await append(scene, _LINES[:3])


async def append(scene: Scene, lines: list[bytes]) -> bytes:
    for line in lines:
        await scene.call("POST", "/fs/top/log?op=append", line)
        await sleep(1.1)
    return b"".join(lines)


@scenario(3, DFS_GARBAGE_DELAY="2")
async def test_slow_downloads_of_a_log_get_an_end_that_is_merged_meanwhile(scene: Scene) -> None:
    content, http = await begin_log(scene, "1"), aiohttp.ClientSession()
    scene.world.users.append(http)
    url = f"http://{scene.namenode.process.ip}:{PORT}/fs/top/"
    async with http.get(f"{url}log") as file, http.get(f"{url}?archive=tar") as archive:
        await sleep(1)
        await append(scene, _LINES[3:20])
        await sleep(15)
        assert await file.read() == content
        assert content in await archive.read()


@scenario(2, DFS_GARBAGE_DELAY="2")
async def test_a_mount_that_does_not_reach_one_datanode_finds_bytes_that_have_moved(scene: Scene) -> None:
    mount, end = Mount(scene.world, 0, completes=False), b"".join(_LINES[:4])
    await mount.start()
    with patch.object(Tails, "take", return_value=[]):
        await begin_log(scene, "all")
        await append(scene, _LINES[3:4])
        top = await scene.world.run(mount.process, mount.vfs.lookup(caller(), ROOT, b"top"))
        log = await scene.world.run(mount.process, mount.vfs.lookup(caller(), top.ino, b"log"))
        opened = await scene.world.run(mount.process, mount.vfs.open(caller(), log.ino, os.O_RDONLY))
    await sleep(15)
    scene.world.network.cut(mount.process, scene.datanodes[0].process)
    assert b"".join(await scene.world.run(mount.process, mount.vfs.read(opened.handle, 30 << 20, 1000))) == end
