"""The namenode has an older content of a file than a mount has known: it was restored, or has refused a step."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final, TypeVar
from unittest.mock import patch

from dfslib.vfs.filesystem import AttrUpdate, LockOwner
from dfslib.wire import session as wire
from tests.simulation.harness.held_changes import unanswered
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_overtaken_answers import Program, change_elsewhere
from tests.simulation.leases.test_own_directories import own_directory

T = TypeVar("T")

_without_copies: Final = scenario(2, DFS_CHECKPOINT_EVERY="3600", DFS_LOG_COPIES="0")


async def written_behind_a_backup(scene: Scene) -> tuple[Program, Path]:
    """The file is b"f" in the backup, and b"longer" now."""
    program = await Program.begin(scene)
    backup = scene.namenode.folder.with_name("backup")
    scene.namenode.copy(backup)
    await program.write(b"longer")
    return program, backup


async def empty(program: Program) -> None:
    await program.run(program.vfs.setattr(caller(), program.ino, AttrUpdate(size=0), program.handle))


async def read_across(scene: Scene, program: Program, backup: Path) -> bytes:
    scene.kill(scene.namenode, silently=True)
    reading = asyncio.create_task(program.read())
    await sleep(0.1)
    scene.restart_on(backup)
    return await reading


@_without_copies
async def test_a_read_that_waits_for_attributes_does_not_go_by_the_size_from_before(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    await change_elsewhere(scene, "op=setattr&mode=600")
    assert await read_across(scene, program, backup) == b"f"


@_without_copies
async def test_a_read_that_waits_for_the_layout_does_not_go_by_the_size_from_before(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    assert await read_across(scene, program, backup) == b"f"


@_without_copies
async def test_a_read_does_not_cut_a_longer_content_to_the_size_from_before(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    scene.namenode.copy(backup := backup.with_name("longer"))
    await empty(program)
    await program.write(b"ab")
    assert await read_across(scene, program, backup) == b"longer"


@_without_copies
async def test_a_read_finds_no_hole_before_an_append_that_is_not_committed(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    await program.run(program.vfs.write(caller(), program.handle, 6, b"+", append=True))
    assert await read_across(scene, program, backup) == b"f+"


@_without_copies
async def test_a_read_asks_again_where_what_has_overtaken_its_answer_is_gone(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    ask, may_ask = program.vfs._session.ask, asyncio.Event()

    async def held(operation: wire.Operation, **options: Any) -> wire.Result:
        if isinstance(operation, wire.GetAttr):
            await may_ask.wait()
        return await ask(operation, **options)

    with patch.object(program.vfs._session, "ask", held):
        async with unanswered((wire.SetAttr,), empty(program)):
            await change_elsewhere(scene, "op=setattr&mode=600")
            reading = asyncio.create_task(program.read())
            await sleep(0.01)
        scene.kill(scene.namenode, silently=True)
        may_ask.set()
        await sleep(0.1)
        scene.restart_on(backup)
        assert await reading == b"f"


@_without_copies
async def test_chmod_does_not_answer_with_the_attributes_from_before(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    scene.kill(scene.namenode, silently=True)
    chmod = asyncio.create_task(program.chmod(0o600))
    await sleep(0.1)
    scene.restart_on(backup)
    attr = await chmod
    assert (attr.mode, attr.size) == (0o600, 1)


@_without_copies
async def test_a_read_ends_though_others_overtake_each_answer(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    scene.kill(scene.namenode)
    await sleep(0.1)
    scene.restart_on(backup)
    await sleep(30)
    session = program.vfs._session
    call, modes = session.call, [640, 600]

    async def overtaken(operation: wire.Operation, **options: Any) -> wire.Result:
        answer = await call(operation, **options)
        if isinstance(operation, wire.GetAttr):
            assert modes, "it asks again and again"
            await change_elsewhere(scene, f"op=setattr&mode={modes.pop()}")
        return answer

    with patch.object(session, "call", overtaken):
        assert await program.read() == b"f"


@_without_copies
async def test_later_answers_are_told_apart_by_their_versions_again(scene: Scene) -> None:
    program, backup = await written_behind_a_backup(scene)
    await read_across(scene, program, backup)
    async with program.writing(b"ab"):
        await change_elsewhere(scene, "op=append", b"more")
        await program.stat()
    assert program.vfs._files.get(program.handle).file.attr.size == 6, "a read that is under way goes by this"


async def write_and_close(program: Program, data: bytes) -> None:
    """A copy of its descriptor is closed. The mount completes that itself."""
    await program.write_without_sync(data)
    await program.run(program.vfs.flush(program.handle, LockOwner(1)))


async def own_file(scene: Scene) -> Program:
    """/own/f is b"f", and only this mount has seen it."""
    mount, _, directory = await own_directory(scene)
    flags = os.O_RDWR | os.O_CREAT | os.O_EXCL
    attr, opened = await scene.world.run(mount.process, mount.vfs.create(caller(), directory, b"f", 0o666, flags))
    program = Program(scene, mount, attr.ino, opened.handle)
    await write_and_close(program, b"f")
    await sleep(0.2)
    assert mount.vfs._writeback.is_private(attr.ino)
    return program


async def refused_beside(scene: Scene, program: Program, call: Coroutine[Any, Any, T]) -> T:
    """The mount is cut off and has completed a write. It is evicted, and the write is refused while the call waits."""
    assert (await scene.call("POST", f"/cluster/evict?mount={program.mount.name}")).status < 300
    assert (await scene.call("POST", "/fs/own/f?op=setxattr&name=trusted.dfs.immutable", b"1")).status < 300
    calling = asyncio.create_task(call)
    await sleep(0.1)
    scene.world.network.mend()
    result = await calling
    assert program.vfs._writeback.losses
    return result


@scenario(2)
async def test_a_read_does_not_go_by_the_size_of_a_write_that_was_refused(scene: Scene) -> None:
    program = await own_file(scene)
    scene.cluster.cut_off(program.mount)
    await write_and_close(program, b"longer")
    assert await refused_beside(scene, program, program.read()) == b"f"


@scenario(2)
async def test_nor_does_one_that_waits_for_attributes(scene: Scene) -> None:
    program = await own_file(scene)
    scene.cluster.cut_off(program.mount)
    await write_and_close(program, b"longer")
    await sleep(20)
    assert not program.vfs._session.connected
    assert await refused_beside(scene, program, program.read()) == b"f"


@scenario(2)
async def test_nor_does_one_that_was_asked_for_before_the_write(scene: Scene) -> None:
    program = await own_file(scene)
    scene.cluster.cut_off(program.mount)
    reading = asyncio.create_task(program.read())
    await sleep(0.01)
    await write_and_close(program, b"longer")
    await refused_beside(scene, program, program.read())
    assert await reading == b"f"


@scenario(2)
async def test_a_write_that_is_still_to_be_told_is_not_taken_for_gone_after_a_restart(scene: Scene) -> None:
    program = await own_file(scene)
    scene.kill(scene.namenode, silently=True)
    before = asyncio.create_task(program.read())
    await sleep(0.01)
    await write_and_close(program, b"longer")
    behind = asyncio.create_task(program.read())
    await sleep(0.1)
    scene.namenode.start()
    await before
    assert await behind == b"longer"
