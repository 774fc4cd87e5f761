"""A deleted file stays while programs have it open, and no longer, whatever has become of other opens of it."""

from __future__ import annotations

import os
from asyncio import Task, sleep
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from dfslib.errors import Stale, Unavailable
from dfslib.model import ROOT
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.vfs.cache.file import OpenFile
from dfslib.vfs.filesystem import AttrUpdate, Handle
from dfslib.wire.session import Answer, Failure
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_lost_writes import close, mount_with_directory, write_new

patient = scenario(1, DFS_SESSION_GRACE="100", DFS_GARBAGE_DELAY="5", DFS_AUTO_SNAPSHOTS="false")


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

    async def close_and_get_leave(self) -> None:
        """The next open for reading does not ask the namenode."""
        run, mount = self.scene.world.run, self.mount
        await run(mount.process, mount.vfs.release(self.opened.handle))
        await run(mount.process, mount.kernel.read(mount.vfs, (ROOT, b"f")))
        await sleep(0.1)

    async def check(self) -> None:
        await stays_until_closed(self.scene, self.mount, "/f", self.opened.handle)


async def files_left(scene: Scene) -> int:
    """With names or without, when those that nobody needs have gone."""
    await sleep(120)
    return int((await scene.call("GET", "/cluster/df")).json()["files"])


async def files_behind_deleting(scene: Scene, path: str) -> int:
    scene.world.network.mend()
    await sleep(30)
    assert (await scene.call("DELETE", f"/fs{path}")).status < 300
    return await files_left(scene)


async def stays_until_closed(scene: Scene, mount: Mount, path: str, handle: Handle) -> None:
    """The only file, when the path is deleted."""
    assert await files_behind_deleting(scene, path) == 1
    await scene.world.run(mount.process, mount.vfs.fsync(handle, data_only=False))
    await scene.world.run(mount.process, mount.vfs.release(handle))
    assert await files_left(scene) == 0


def restart(scene: Scene) -> None:
    scene.kill(scene.namenode)
    scene.namenode.start()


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
    restart(scene)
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
    await program.close_and_get_leave()
    with patch.object(Sessions, "closed", autospec=True, side_effect=Sessions.closed) as closed:
        with answers_held_back():
            program.opened = await run(mount.process, mount.vfs.open(caller(), program.attr.ino, os.O_RDONLY))
            await run(mount.process, mount.vfs._files.unreported.report())
        await sleep(5)
    closed.assert_not_called()
    await program.check()


@patient
async def test_the_close_of_a_refused_open_waits_for_a_namenode_that_starts(scene: Scene) -> None:
    program = await Program(scene).begin()
    world, mount = scene.world, program.mount

    def refuse(_: object) -> bool:
        world.network.cut(mount.process, scene.namenode.process)
        return True

    with pytest.raises(Stale):
        opening = mount.vfs._files.open(program.attr.ino, os.O_RDWR, kill_privileges=False, refuse=refuse)
        await world.run(mount.process, opening)
    restart(scene)
    await program.check()


@patient
async def test_a_file_is_read_of_which_a_namenode_that_starts_has_not_heard(scene: Scene) -> None:
    mount, directory = await mount_with_directory(scene)
    world, vfs = scene.world, mount.vfs
    world.network.cut(mount.process, scene.namenode.process)
    ino, handle = await world.run(mount.process, write_new(vfs, directory, b"new"))
    await world.run(mount.process, close(vfs, handle))
    opened = await world.run(mount.process, vfs.open(caller(), ino, os.O_RDONLY))
    restart(scene)
    await stays_until_closed(scene, mount, "/d/f", opened.handle)


@patient
async def test_an_open_file_is_removed_just_before_the_namenode_starts(scene: Scene) -> None:
    mount, directory = await mount_with_directory(scene)
    world, vfs = scene.world, mount.vfs
    _, handle = await world.run(mount.process, write_new(vfs, directory, b"new"))
    await world.run(mount.process, vfs.fsync(handle, data_only=False))
    world.network.cut(mount.process, scene.namenode.process)
    await world.run(mount.process, vfs.unlink(caller(), directory, b"f"))
    restart(scene)
    await stays_until_closed(scene, mount, "/d", handle)


async def open_beside_a_change(scene: Scene) -> tuple[Mount, Task[tuple[OpenFile, Handle]]]:
    """The namenode has done the open of /d/f, which waits until the change is told. Nothing reaches the namenode."""
    mount, directory = await mount_with_directory(scene)
    world, vfs = scene.world, mount.vfs
    ino, handle = await world.run(mount.process, write_new(vfs, directory, b"new"))
    await world.run(mount.process, close(vfs, handle))
    with patch(
        "dfslib.vfs.writeback.exclusive_leases._IDLE_S", 60
    ):  # only an exclusive lease lets it complete the chmod
        await sleep(2)  # its read lease expires, so the open goes to the namenode
        with answers_held_back():
            opening = world.start(mount.process, vfs._files.open(ino, os.O_RDWR, kill_privileges=False))
            await sleep(0.1)
            await world.run(mount.process, vfs.statfs(ROOT))  # any answer renews its leave
            world.network.cut(mount.process, scene.namenode.process)
            await world.run(mount.process, vfs.setattr(caller(), ino, AttrUpdate(mode=0o600), None))
    await sleep(0.1)
    assert not opening.done()
    return mount, opening


@patient
async def test_the_namenode_starts_between_its_answer_and_the_end_of_an_open(scene: Scene) -> None:
    mount, opening = await open_beside_a_change(scene)
    restart(scene)
    scene.world.network.mend()
    await stays_until_closed(scene, mount, "/d/f", (await opening)[1])


@patient
async def test_the_time_is_up_between_the_answer_and_the_end_of_an_open(scene: Scene) -> None:
    _, opening = await open_beside_a_change(scene)
    with pytest.raises(Unavailable):
        await opening
    assert await files_behind_deleting(scene, "/d/f") == 0


@patient
async def test_a_file_is_closed_while_its_open_is_told_and_then_opened_again(scene: Scene) -> None:
    program = await Program(scene).begin()
    world, mount, vfs = scene.world, program.mount, program.mount.vfs
    await program.close_and_get_leave()
    with answers_held_back():
        first = await world.run(mount.process, vfs.open(caller(), program.attr.ino, os.O_RDONLY))
        world.start(mount.process, vfs._files.unreported.report())
        await sleep(0.05)
        await world.run(mount.process, vfs.release(first.handle))
        second = world.start(mount.process, vfs.open(caller(), program.attr.ino, os.O_RDWR))
        await sleep(0.05)
        world.network.cut(mount.process, scene.namenode.process)
    program.opened = await second
    restart(scene)
    await program.check()


@patient
async def test_a_file_is_closed_opened_and_removed_while_its_first_open_is_told(scene: Scene) -> None:
    program = await Program(scene).begin()
    world, mount, vfs = scene.world, program.mount, program.mount.vfs
    await program.close_and_get_leave()
    with answers_held_back():
        first = await world.run(mount.process, vfs.open(caller(), program.attr.ino, os.O_RDONLY))
        world.start(mount.process, vfs._files.unreported.report())
        await sleep(0.02)
        await world.run(mount.process, vfs.release(first.handle))
        second = await world.run(mount.process, vfs.open(caller(), program.attr.ino, os.O_RDONLY))
        removing = world.start(mount.process, vfs.unlink(caller(), ROOT, b"f"))
        await sleep(0.05)
    await removing
    assert await files_left(scene) == 1
    await world.run(mount.process, vfs.release(second.handle))
    assert await files_left(scene) == 0


@patient
async def test_a_new_name_costs_open_files_no_question(scene: Scene) -> None:
    """It changes no link count of theirs. Else each create would take as long as there are open files."""
    program = await Program(scene).begin()
    world, mount, vfs = scene.world, program.mount, program.mount.vfs
    await world.run(mount.process, vfs.create(caller(), ROOT, b"new", 0o644, os.O_RDWR | os.O_CREAT))
    world.network.cut(mount.process, scene.namenode.process)
    attr = await world.run(mount.process, vfs.getattr(caller(), program.attr.ino, program.opened.handle))
    assert attr.size == len(b"kept")
