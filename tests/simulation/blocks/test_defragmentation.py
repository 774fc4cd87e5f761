"""Files that are overwritten in many places are rewritten into whole blocks, whatever happens meanwhile."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from random import Random
from unittest.mock import patch

import aiohttp

from dfslib.model import ROOT
from dfslib.namenode.blocks.write import BlockWriter
from tests.simulation.harness.cluster import PORT, Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import blocks

PAGE = 512
SIZE = 600 * PAGE


class Image:
    """The file `/image`, open on a mount, and what it should contain."""

    def __init__(self, scene, size):
        self.scene, self.random = scene, Random(1)
        self.mount = Mount(scene.world, 0, completes=False)
        self.expected = bytearray(self.random.randbytes(size))

    async def open(self, replication="3"):
        await self.scene.call("PUT", f"/fs/image?replication={replication}", bytes(self.expected))
        await self.mount.start()
        attr = await self.run(self.mount.vfs.lookup(caller(), ROOT, b"image"))
        self.handle = (await self.run(self.mount.vfs.open(caller(), attr.ino, os.O_RDWR))).handle

    def run(self, call):
        return self.scene.world.run(self.mount.process, call)

    async def overwrite(self, pages):
        for offset in self.random.sample(range(0, len(self.expected), PAGE), pages):
            self.expected[offset : offset + PAGE] = data = self.random.randbytes(PAGE)
            await self.run(self.mount.vfs.write(caller(), self.handle, offset, data, append=False))
        await self.run(self.mount.vfs.fsync(self.handle, data_only=False))

    async def check(self):
        assert b"".join(await self.run(self.mount.vfs.read(self.handle, 0, len(self.expected)))) == self.expected
        assert await self.scene.read("/image") == self.expected

    async def check_at_rest(self):
        await self.scene.until(self.scene.all_back, "all servers are back")
        etag = (await self.scene.call("HEAD", "/fs/image")).headers["etag"]
        await sleep(90)
        await self.check()
        assert (await self.scene.call("HEAD", "/fs/image")).headers["etag"] == etag
        assert await self.scene.is_healthy()
        assert (await self.scene.check()).blocks <= 3
        stored = sum(path.stat().st_size for path in blocks(self.scene.datanodes[0]).values())
        assert stored <= 1.2 * len(self.expected)


async def interrupt_moves(image, actions):
    """Overwrite the image, and run each action between the write and the commit of a block that replaces most of it."""
    write, paused = BlockWriter.write, []

    async def has_paused():
        return paused

    async def slow_write(self, data, *more, **named):
        ref = await write(self, data, *more, **named)
        if len(data) > SIZE / 2:
            paused.append(asyncio.Event())
            await paused[-1].wait()
        return ref

    with patch.object(BlockWriter, "write", slow_write):
        await image.overwrite(200)
        for action in actions:
            await image.scene.until(has_paused, "a defragmentation begins", every_s=0.1)
            resume = paused.pop()
            await action()
            resume.set()


@scenario(DFS_GARBAGE_DELAY="2")
async def test_writes_during_a_defragmentation_are_kept(scene):
    image = Image(scene, SIZE)
    await image.open()

    async def write():
        await image.overwrite(150)
        await image.check()

    await interrupt_moves(image, [write] * 3)
    await image.check_at_rest()


@scenario(DFS_GARBAGE_DELAY="2")
async def test_defragmentation_continues_after_kills(scene):
    image = Image(scene, SIZE)
    await image.open()

    async def restart(*servers):
        for server in servers:
            scene.kill(server)
        await sleep(1)
        for server in servers:
            server.start()

    await interrupt_moves(
        image,
        [
            lambda: restart(scene.namenode),
            lambda: restart(*scene.cluster.servers),
            lambda: restart(scene.datanodes[0]),
        ],
    )
    await image.check_at_rest()


@scenario(DFS_GARBAGE_DELAY="2", DFS_AUTO_SNAPSHOTS="false")
async def test_a_file_that_is_removed_during_a_defragmentation_leaves_nothing(scene):
    image = Image(scene, SIZE)
    await image.open()

    async def remove():
        await image.run(image.mount.vfs.release(image.handle))
        await scene.call("DELETE", "/fs/image")
        await sleep(20)

    await interrupt_moves(image, [remove])
    await sleep(30)
    assert await scene.copies() == (0, 0)
    assert await scene.is_healthy()


@scenario(DFS_GARBAGE_DELAY="2")
async def test_a_slow_download_survives_a_defragmentation(scene):
    image, http = Image(scene, 24 << 20), aiohttp.ClientSession()
    scene.world.users.append(http)
    await image.open(replication="1")
    await image.overwrite(400)
    async with http.get(f"http://{scene.namenode.process.ip}:{PORT}/fs/image") as response:
        await sleep(30)
        assert await response.read() == image.expected
    await sleep(30)
    assert (await scene.check()).blocks == 2
