"""A file's size changes while the mount has an append that is not committed. stat(2) counts that once, at the end."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

from dfslib.errors import BlockGone
from dfslib.model import Attr, InodeId
from dfslib.vfs.filesystem import AttrUpdate, Caller
from dfslib.wire import session as wire
from tests.simulation.harness.held_changes import done_late, held, unanswered
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_overtaken_answers import Program, change_elsewhere
from tests.simulation.mounts.test_reads_beside_changes import append, appending, seal


@scenario(2)
async def test_an_append_counts_behind_each_new_end(scene: Scene) -> None:
    """Seed 7100139 of `contents`, in which the truncate of a killed program was done late."""
    program = await appending(scene)
    for size in 100, 0:
        await change_elsewhere(scene, f"op=truncate&size={size}")
        assert (await program.stat()).size == size + 1
        assert await program.read() == (b"longer".ljust(size, b"\0")[:size] + b"+")[:100]


@scenario(2)
async def test_an_append_whose_commit_waits_counts_behind_the_new_end(scene: Scene) -> None:
    program = await appending(scene)
    await change_elsewhere(scene, "op=truncate&size=100")
    with done_late(lambda operation: isinstance(operation, wire.Write)):
        await program.run(seal(program))
        await asyncio.sleep(0.1)
        assert (await program.stat()).size == 101


@scenario(2)
async def test_an_append_whose_answer_is_late_counts_once(scene: Scene) -> None:
    program = await appending(scene)
    await change_elsewhere(scene, "op=truncate&size=5")
    async with unanswered((wire.Write,), program.run(program.vfs._files.written(program.ino))):
        stat = asyncio.create_task(program.stat())
        await asyncio.sleep(0.1)
        assert program.vfs.find_attr(program.ino) is None
    assert (await stat).size == 6


@scenario(2)
async def test_who_waits_for_a_commit_goes_on_when_it_is_refused(scene: Scene) -> None:
    """Its block has to be stored again, and no datanode is there."""
    program, size = await Program.begin(scene), wire.INLINE_MAX + 1
    await append(program, b"x" * size)

    async def lose_block() -> None:
        await asyncio.sleep(2)
        for datanode in scene.datanodes:
            scene.kill(datanode)
        raise BlockGone

    with held(lambda operation: isinstance(operation, wire.Commit), before=lose_block):
        await program.run(seal(program))
        await asyncio.sleep(0.5)
        for end in 0, 10:
            await change_elsewhere(scene, f"op=truncate&size={end}")
        attr, read = await asyncio.gather(program.stat(), program.read())
    assert (attr.size, read) == (10 + size, bytes(10) + b"x" * 90)


async def size_behind_truncates(scene: Scene, program: Program, *sizes: int) -> int:
    """Of one stat(2). Before each time that it asks for the attributes, others give the file the next of these."""
    ask, left = program.vfs._lookups.getattr, list(sizes)

    async def ask_behind_a_change(asking: Caller, ino: InodeId) -> Attr:
        if left:
            await asyncio.sleep(0.2)  # a commit is under way by then
            await change_elsewhere(scene, f"op=truncate&size={left.pop(0)}")
        return await ask(asking, ino)

    with patch.object(program.vfs._lookups, "getattr", ask_behind_a_change):
        return (await program.stat()).size


@scenario(2)
async def test_stat_waits_for_each_commit_that_others_overtake(scene: Scene) -> None:
    program = await appending(scene)
    with done_late(lambda operation: isinstance(operation, wire.Write)):
        await program.run(seal(program))
        await append(program, b"+")
        await program.run(seal(program))
        assert await size_behind_truncates(scene, program, 100, 200) == 201


@scenario(2)
async def test_an_append_counts_behind_a_truncate_of_its_own_mount_that_is_answered_later(scene: Scene) -> None:
    """The kernel lets it through where the program that has asked for the truncate is killed."""
    program = await Program.begin(scene)
    await program.write(b"longer")
    truncate = program.vfs.setattr(caller(), program.ino, AttrUpdate(size=2), program.handle)
    with done_late(lambda operation: isinstance(operation, wire.SetAttr)):
        truncating = asyncio.create_task(program.run(truncate))
        await asyncio.sleep(0.3)
        await append(program, b"+")
        await truncating
    assert ((await program.stat()).size, await program.read()) == (3, b"lo+")


@scenario(2)
async def test_stat_waits_for_the_commit_behind_a_refused_one(scene: Scene) -> None:
    program, size, refusals = await Program.begin(scene), wire.INLINE_MAX + 1, [BlockGone()]
    await append(program, b"x" * size)

    async def refuse_once() -> None:
        await asyncio.sleep(2)
        if refusals:
            raise refusals.pop()

    with held(lambda operation: isinstance(operation, wire.Commit), before=refuse_once):
        await program.run(seal(program))
        assert await size_behind_truncates(scene, program, 10, 10 * size) == 11 * size
