"""A file's size changes while the mount has an append that is not committed. stat(2) counts that once, at the end."""

from __future__ import annotations

import asyncio

from dfslib.wire import session as wire
from tests.simulation.held_changes import done_late, unanswered
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene
from tests.simulation.test_overtaken_answers import change_elsewhere
from tests.simulation.test_reads_beside_changes import appending, seal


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
