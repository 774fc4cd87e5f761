"""An open(2) whose time is up, and that the namenode does all the same, keeps no deleted file."""

from __future__ import annotations

import os
from asyncio import sleep
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from dfslib.errors import Unavailable
from dfslib.model import ROOT
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.wire.session import Answer, Failure
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene

patient = scenario(1, DFS_SESSION_GRACE="100", DFS_GARBAGE_DELAY="5")


class Program:
    """It has the file `f` open, so that a close too many shows."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.mount = Mount(scene.world, 4, completes=False)

    async def begin(self) -> Program:
        await self.scene.write("/f", b"kept")
        await self.mount.start()
        opening = self.mount.vfs.create(caller(), ROOT, b"f", 0o644, os.O_RDWR | os.O_CREAT)
        self.attr, self.opened = await self.scene.world.run(self.mount.process, opening)
        return self

    async def create_in_vain(self, name: bytes) -> None:
        creating = self.mount.vfs.create(caller(), ROOT, name, 0o644, os.O_RDWR | os.O_CREAT)
        with pytest.raises(Unavailable):
            await self.scene.world.run(self.mount.process, creating)

    async def open_in_vain(self) -> None:
        with pytest.raises(Unavailable):
            await self.scene.world.run(self.mount.process, self.mount.vfs.open(caller(), self.attr.ino, os.O_RDWR))

    async def check(self) -> None:
        """The deleted file stays until this program closes it, and no longer."""
        self.scene.world.network.mend()
        await sleep(30)
        assert (await self.scene.call("DELETE", "/fs/f")).status < 300
        await sleep(120)
        assert await self._files() == 1
        await self.scene.world.run(self.mount.process, self.mount.vfs.release(self.opened.handle))
        await sleep(120)
        assert await self._files() == 0

    async def _files(self) -> int:
        return int((await self.scene.call("GET", "/cluster/df")).json()["files"])


@contextmanager
def answers_held_back() -> Iterator[None]:
    """As behind a disk that hangs: the requests are at work, and the connection stays."""
    held: list[tuple[Session, Answer | Failure]] = []
    with (
        patch.object(Session, "answer", lambda session, message: held.append((session, message))),
        patch.object(Session, "answer_again", lambda _, seq: any(message.seq == seq for _, message in held)),
    ):
        yield
    for session, message in held:
        session.answer(message)


@patient
async def test_an_open_is_answered_late(scene: Scene) -> None:
    program = await Program(scene).begin()
    with answers_held_back():
        await program.create_in_vain(b"f")
        await program.open_in_vain()
    await program.check()


@patient
async def test_the_answer_to_an_open_is_lost(scene: Scene) -> None:
    program = await Program(scene).begin()
    scene.world.network.cut(scene.namenode.process, program.mount.process)
    await program.create_in_vain(b"f")
    await program.check()


@patient
async def test_a_namenode_that_has_forgotten_an_open_is_told_of_no_close(scene: Scene) -> None:
    program = await Program(scene).begin()
    with answers_held_back():
        await program.open_in_vain()
        scene.world.network.cut(program.mount.process, scene.namenode.process)
    await sleep(1)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await program.check()


@patient
async def test_a_file_that_was_not_made_in_time_is_not_made_later(scene: Scene) -> None:
    program = await Program(scene).begin()
    scene.world.network.cut(program.mount.process, scene.namenode.process)
    await program.create_in_vain(b"never")
    await program.check()


@patient
async def test_an_open_that_is_told_for_a_program_is_not_given_up(scene: Scene) -> None:
    """The program has opened the file without the namenode, and keeps it however late that answers."""
    program = await Program(scene).begin()
    run, mount = scene.world.run, program.mount
    await run(mount.process, mount.vfs.release(program.opened.handle))
    await run(mount.process, mount.kernel.read(mount.vfs, (ROOT, b"f")))
    await sleep(0.1)
    with patch.object(Sessions, "closed", autospec=True, side_effect=Sessions.closed) as closed:
        with answers_held_back():
            program.opened = await run(mount.process, mount.vfs.open(caller(), program.attr.ino, os.O_RDONLY))
            await run(mount.process, mount.vfs._files.untold.tell())
        await sleep(5)
    closed.assert_not_called()
    await program.check()
