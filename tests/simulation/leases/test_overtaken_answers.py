"""A mount hears of a later state of a file before it has the answer to a change of its own."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar
from unittest.mock import patch

from dfslib.model import ROOT, Attr, InodeId
from dfslib.vfs.filesystem import AttrUpdate, Handle
from dfslib.wire import session as wire
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.held_changes import held, unanswered
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_killed_programs import mount_with_files

T = TypeVar("T")


class Program:
    """It has /d/f open."""

    def __init__(self, scene: Scene, mount: Mount, ino: InodeId, handle: Handle) -> None:
        self._world, self.mount, self.vfs, self.ino, self.handle = scene.world, mount, mount.vfs, ino, handle

    @classmethod
    async def begin(cls, scene: Scene) -> Program:
        mount, directory = await mount_with_files(scene, "f")
        ino = (await scene.world.run(mount.process, mount.vfs.lookup(caller(), directory, b"f"))).ino
        opened = await scene.world.run(mount.process, mount.vfs.open(caller(), ino, os.O_RDWR))
        return cls(scene, mount, ino, opened.handle)

    async def run(self, call: Coroutine[Any, Any, T]) -> T:
        return await self._world.run(self.mount.process, call)

    async def stat(self) -> Attr:
        return await self.run(self.vfs.getattr(caller(), self.ino, self.handle))

    async def read(self) -> bytes:
        return b"".join(await self.run(self.vfs.read(self.handle, 0, 100)))

    async def chmod(self, mode: int) -> Attr:
        return await self.run(self.vfs.setattr(caller(), self.ino, AttrUpdate(mode=mode), self.handle))

    async def link(self) -> Attr:
        return await self.run(self.vfs.link(caller(), self.ino, ROOT, b"link"))

    async def write_without_sync(self, data: bytes) -> None:
        await self.run(self.vfs.write(caller(), self.handle, 0, data, append=False))

    async def write(self, data: bytes) -> None:
        await self.write_without_sync(data)
        await self.run(self.vfs.fsync(self.handle, data_only=False))
        self.forget_layout()

    def forget_layout(self) -> None:
        """Make the next read request the layout, so that a test can interfere with that."""
        self.vfs._files.get(self.handle).file.layouts.forget()

    def writing(self, data: bytes) -> AbstractAsyncContextManager[object]:
        return unanswered((wire.Write, wire.Commit), self.write(data))


async def change_elsewhere(scene: Scene, query: str, data: bytes = b"") -> None:
    """The mount has heard of it when this returns."""
    assert (await scene.call("POST", f"/fs/d/f?{query}", data)).status < 300
    await sleep(0.1)


@scenario(2)
async def test_the_answer_to_a_write_does_not_hide_what_others_have_appended_since(scene: Scene) -> None:
    program = await Program.begin(scene)
    async with program.writing(b"ab"):
        await change_elsewhere(scene, "op=append", b"more")
        assert (await program.stat()).size == 6
    assert program.vfs._files.get(program.handle).file.attr.size == 6, "a read that is under way goes by this"
    assert ((await program.stat()).size, await program.read()) == (6, b"abmore")


@scenario(2)
async def test_the_answer_to_a_write_does_not_bring_back_bytes_that_others_have_replaced(scene: Scene) -> None:
    program, size = await Program.begin(scene), wire.INLINE_MAX + 1
    async with program.writing(b"a" * size):
        await change_elsewhere(scene, "op=truncate&size=0")
        await change_elsewhere(scene, "op=append", b"b" * size)
        await program.run(program.vfs.open(caller(), program.ino, os.O_RDONLY))
    assert await program.read() == b"b" * 100


@scenario(2)
async def test_the_answer_to_a_write_does_not_bring_back_an_old_mode(scene: Scene) -> None:
    program = await Program.begin(scene)
    async with program.writing(b"ab"):
        await change_elsewhere(scene, "op=setattr&mode=600")
        await program.stat()
    assert (await program.stat()).mode == 0o600
    async with program.writing(b"cd"):
        await program.chmod(0o400)
    assert (await program.stat()).mode == 0o400


@scenario(2)
async def test_the_answer_to_a_write_does_not_bring_back_an_old_time_of_access(scene: Scene) -> None:
    program = await Program.begin(scene)
    async with program.writing(b"ab"):
        await program.read()
        atime_ns = (await program.stat()).atime_ns
        await program.run(program.vfs._files.accesses.flush())
    assert (await program.stat()).atime_ns == atime_ns


@scenario(2)
async def test_pages_read_from_an_overtaken_write_are_dropped(scene: Scene) -> None:
    program = await Program.begin(scene)
    kernel = program.mount.kernel
    async with program.writing(b"ab"):
        await change_elsewhere(scene, "op=truncate&size=0")
        await change_elsewhere(scene, "op=append", b"XYZ")
        kernel._pages[program.ino] = await program.read()  # as the page cache does
    await sleep(3)
    assert await program.read() == b"XYZ"
    assert kernel._pages.get(program.ino, b"XYZ") == b"XYZ"


@scenario(2)
async def test_chmod_does_not_answer_with_a_size_from_before_a_write(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.write_without_sync(b"longer")
    async with unanswered((wire.SetAttr,), program.chmod(0o600)) as chmod:
        await sleep(2)  # the mount's timer sends the write
    assert (chmod.result().size, chmod.result().mode) == (6, 0o600)


@scenario(2)
async def test_the_answer_to_chmod_does_not_shorten_a_file_that_was_opened_since(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.run(program.vfs.release(program.handle))
    await sleep(1)
    chmod = program.run(program.vfs.setattr(caller(), program.ino, AttrUpdate(mode=0o600), None))
    async with unanswered((wire.SetAttr,), chmod) as answer:
        await change_elsewhere(scene, "op=append", b"more")
        await program.run(program.vfs.open(caller(), program.ino, os.O_RDWR))
    assert answer.result().size == 5


@scenario(2)
async def test_the_kernel_does_not_keep_the_size_that_chmod_tells_of_a_file_closed_since(scene: Scene) -> None:
    program = await Program.begin(scene)
    async with unanswered((wire.SetAttr,), program.chmod(0o600)):
        await program.write(b"longer")
        await program.run(program.vfs.release(program.handle))
        await sleep(1)
    with patch.object(program.mount.kernel, "invalidate_inode") as invalidate:
        await sleep(2)
    invalidate.assert_awaited_with(program.ino, attributes_only=True)


@scenario(2)
async def test_a_chmod_behind_a_commit_leaves_the_kernel_its_pages(scene: Scene) -> None:
    program = await Program.begin(scene)
    program.mount.kernel.used.add(program.ino)
    with patch.object(program.mount.kernel, "invalidate_inode") as invalidate:
        async with program.writing(b"longer"):
            chmod = asyncio.create_task(program.chmod(0o600))
            await sleep(0)
        assert (await chmod).size == 6
        await program.run(program.vfs.release(program.handle))
        await sleep(2)
        await program.run(program.vfs.open(caller(), program.ino, os.O_RDWR))
    invalidate.assert_not_awaited()


async def done_behind_a_write(program: Program, call: Coroutine[Any, Any, Attr]) -> None:
    """The change is asked for before a write and done behind it, and its answer comes first."""
    may_go = asyncio.Event()
    with held(lambda operation: isinstance(operation, wire.SetAttr | wire.Link), before=may_go.wait):
        changing = asyncio.create_task(call)
        await sleep(0.1)
        async with program.writing(b"ab"):
            may_go.set()
            await changing


@scenario(2)
async def test_the_answer_to_a_write_does_not_undo_a_chmod_that_was_asked_for_earlier(scene: Scene) -> None:
    program = await Program.begin(scene)
    await done_behind_a_write(program, program.chmod(0o600))
    assert (await program.stat()).mode == 0o600


@scenario(2)
async def test_the_answer_to_a_write_does_not_undo_a_link_that_was_asked_for_earlier(scene: Scene) -> None:
    program = await Program.begin(scene)
    await done_behind_a_write(program, program.link())
    assert (await program.stat()).nlink == 2
