"""A file changes while a mount reads it. The read gives one content, with what the mount had written before."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial
from typing import Any
from unittest.mock import patch

from dfslib.errors import BlockGone
from dfslib.peer.blocks.layout import WINDOW
from dfslib.vfs.data.reader import _ATTEMPTS
from dfslib.vfs.filesystem import AttrUpdate
from dfslib.wire import session as wire
from tests.simulation.harness.held_changes import answered_late, held, unanswered
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_overtaken_answers import Program, change_elsewhere

Step = Callable[[], Awaitable[object]]


async def append(program: Program, data: bytes) -> None:
    """It is not committed."""
    end = (await program.stat()).size
    await program.run(program.vfs.write(caller(), program.handle, end, data, append=True))


async def seal(program: Program) -> None:
    """What it has written is on its way."""
    program.vfs._files.seal()


async def appending(scene: Scene) -> Program:
    """The namenode has b"longer", and the mount b"+" behind that."""
    program = await Program.begin(scene)
    await program.write(b"longer")
    await append(program, b"+")
    return program


def beside_layouts(program: Program, steps: list[Step], *, is_made: bool) -> AbstractContextManager[object]:
    """The next step happens while the mount waits for a layout. `is_made`: the namenode has made that before."""
    session = program.vfs._session
    call = session.call

    async def slow(operation: wire.Operation, **options: Any) -> wire.Result:
        step = steps.pop(0) if isinstance(operation, wire.GetLayout) and steps else None
        if step is not None and not is_made:
            await step()
        answer = await call(operation, **options)
        if step is not None and is_made:
            await step()
        return answer

    return patch.object(session, "call", slow)


async def read_at(program: Program, offset: int) -> bytes:
    return b"".join(await program.run(program.vfs.read(program.handle, offset, 100)))


def resizing(program: Program, size: int) -> AbstractAsyncContextManager[object]:
    call = program.vfs.setattr(caller(), program.ino, AttrUpdate(size=size), program.handle)
    return unanswered((wire.SetAttr,), program.run(call))


async def grow(scene: Scene, program: Program) -> None:
    await change_elsewhere(scene, "op=append", b"more")
    await program.stat()


@scenario(2)
async def test_a_read_ends_at_the_end_that_it_has_reached(scene: Scene) -> None:
    program = await appending(scene)
    reader = program.vfs._files._reader
    fetch = reader._fetch

    async def slow(*arguments: Any) -> Any:
        found = await fetch(*arguments)
        await grow(scene, program)
        return found

    with patch.object(reader, "_fetch", slow):
        assert await program.read() == b"longer+"


@scenario(2)
async def test_a_read_finds_no_hole_before_an_append_where_others_empty_the_file(scene: Scene) -> None:
    program = await appending(scene)
    with beside_layouts(program, [partial(change_elsewhere, scene, "op=truncate&size=0")], is_made=False):
        assert await program.read() == b"+"


@scenario(2)
async def test_nor_where_both_do_it_again_and_again(scene: Scene) -> None:
    program = await appending(scene)

    async def both() -> None:
        await append(program, b"-")
        await change_elsewhere(scene, "op=truncate&size=0")

    with beside_layouts(program, [both] * 100, is_made=False):
        assert b"\0" not in await program.read()


@scenario(2)
async def test_a_read_does_not_cut_a_later_content_to_the_size_from_before(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.write(b"longer")

    async def replace() -> None:
        await change_elsewhere(scene, "op=truncate&size=0")
        await change_elsewhere(scene, "op=append", b"0123456789")

    with beside_layouts(program, [replace], is_made=False):
        assert await program.read() == b"0123456789"


@scenario(2)
async def test_a_read_has_no_zeros_up_to_a_size_that_has_overtaken_each_layout(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.write(b"longer")
    with beside_layouts(program, [partial(grow, scene, program)] * 100, is_made=True):
        assert (await program.read()).replace(b"more", b"") == b"longer"


@scenario(2)
async def test_a_read_has_a_write_that_is_committed_behind_its_last_layout(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.write(b"longer")
    await program.write_without_sync(b"LONG")

    async def commit() -> None:
        await program.run(program.vfs.fsync(program.handle, data_only=False))

    steps: list[Step] = [partial(change_elsewhere, scene, "op=append", b"more")] * (_ATTEMPTS - 1)
    with beside_layouts(program, [*steps, commit], is_made=True):
        assert (await program.read()).startswith(b"LONGer")


@scenario(2)
async def test_a_read_at_the_end_finds_an_append_that_goes_behind_those_of_others(scene: Scene) -> None:
    program = await appending(scene)
    await change_elsewhere(scene, "op=append", b"more")
    assert await read_at(program, len(b"longermore")) == b"+"


@scenario(2)
async def test_a_file_that_was_read_as_grown_does_not_end_where_it_did(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.write(b"longer")
    async with resizing(program, 10):
        assert await program.read() == b"longer" + bytes(4)
        assert await read_at(program, 6) == bytes(4)


@scenario(2)
async def test_a_file_that_was_read_as_emptied_has_its_bytes_no_more(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.run(program.vfs.write(caller(), program.handle, WINDOW, b"far", append=False))
    await program.write(b"longer")
    assert (await program.read()).startswith(b"longer")
    async with resizing(program, 0):
        assert await read_at(program, WINDOW) == b""
        assert await program.read() == b""


@scenario(2)
async def test_a_read_needs_no_datanode_where_its_own_commit_has_moved_the_end(scene: Scene) -> None:
    program = await appending(scene)
    async with unanswered((wire.Write,), program.run(program.vfs._files.written(program.ino))):
        for datanode in scene.datanodes:
            scene.kill(datanode)
        await append(program, b"x" * (wire.INLINE_MAX + 1))
        reading = asyncio.create_task(program.read())
        await asyncio.sleep(0.01)
    assert (await reading).startswith(b"longer+x")


@scenario(2)
async def test_nor_where_several_do_one_after_the_other(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.write(b"longer")
    for datanode in scene.datanodes:
        scene.kill(datanode, silently=True)
    with answered_late():
        for data in b"a", b"b", b"c":
            await append(program, data)
            await program.run(seal(program))
        await append(program, b"x" * (wire.INLINE_MAX + 1))
        with beside_layouts(program, [partial(asyncio.sleep, 0.05)] * 100, is_made=False):
            assert (await program.read()).startswith(b"longerabcx")


async def read_beside_commit(scene: Scene, *, before: Step, behind: Step) -> bytes:
    """The mount appends b"second" to b"longer", and reads before it has the answer. Others act around the commit."""
    program = await Program.begin(scene)
    await program.write(b"longer")
    await append(program, b"second")
    await before()
    async with unanswered((wire.Write,), program.run(program.vfs._files.written(program.ino))):
        await behind()
        reading = asyncio.create_task(program.read())
        await asyncio.sleep(0.1)
    return await reading


@scenario(2)
async def test_an_append_is_read_once_where_it_has_given_an_emptied_file_its_old_size(scene: Scene) -> None:
    """Seed 7000216 of `reads`."""
    empty = partial(change_elsewhere, scene, "op=truncate&size=0")
    assert await read_beside_commit(scene, before=empty, behind=partial(asyncio.sleep, 0)) == b"second"


@scenario(2)
async def test_an_append_is_not_read_behind_a_later_content_of_the_old_size(scene: Scene) -> None:
    async def replace() -> None:
        await change_elsewhere(scene, "op=truncate&size=0")
        await change_elsewhere(scene, "op=append", b"others")

    assert await read_beside_commit(scene, before=partial(asyncio.sleep, 0), behind=replace) == b"others"


@scenario(2)
async def test_a_read_does_not_wait_for_an_append_whose_commit_was_refused(scene: Scene) -> None:
    """Its block has to be stored again, and no datanode is there."""
    program = await Program.begin(scene)
    await program.write(b"longer")
    await append(program, b"x" * (wire.INLINE_MAX + 1))

    async def lose_block() -> None:
        for datanode in scene.datanodes:
            scene.kill(datanode)
        raise BlockGone

    with held(lambda operation: isinstance(operation, wire.Commit), before=lose_block):
        await program.run(seal(program))
        await asyncio.sleep(1)
    for size in 0, 6:
        await change_elsewhere(scene, f"op=truncate&size={size}")
    assert await read_at(program, 6) == b"x" * 100


@scenario(2)
async def test_a_read_does_not_end_within_an_append_that_crosses_into_the_next_window(scene: Scene) -> None:
    program = await Program.begin(scene)
    await program.run(program.vfs.write(caller(), program.handle, WINDOW - 10, b"old..", append=False))
    await program.run(program.vfs.fsync(program.handle, data_only=False))
    program.forget_layout()
    with beside_layouts(program, [partial(change_elsewhere, scene, "op=append", b"0123456789")], is_made=False):
        assert await read_at(program, WINDOW - 10) == b"old..0123456789"
