"""A mount that is not heard of relies on nothing that others may have changed, and changes nothing of theirs later."""

from __future__ import annotations

import os
from asyncio import create_task, get_running_loop, sleep
from functools import partial, partialmethod
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.errors import Exists, NoSpace
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.vfs.filesystem import LockOwner
from tests.simulation.harness import threads
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import EXCHANGE, caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.trials.orders import Orders
from tests.simulation.trials.own_directories import Program, part
from tests.stale import again_where_stale


@scenario(2)
async def test_a_mount_is_cut_off_from_a_directory_of_its_own(scene: Scene) -> None:
    assert await part(scene.world, scene.cluster)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_what_is_left_of_a_mounts_work_is_a_beginning_of_it(scene: Scene) -> None:
    await Orders(scene.world, scene.cluster, scene.world.chance).run(12)
    assert await scene.is_healthy()


@scenario(2, DFS_SESSION_GRACE="5")
async def test_no_number_of_an_inode_is_given_twice(scene: Scene) -> None:
    """Also not by a namenode that is restored from a copy which knows nothing of the mounts' ranges."""
    world = scene.world
    numbers: list[InodeId] = []
    mounts = [Mount(world, number, completes=True) for number in range(2)]

    async def make(vfs: VFS) -> None:
        directory = await vfs.mkdir(caller(), ROOT, b"%d" % len(numbers), 0o777)
        numbers.append(directory.ino)
        for name in range(5):
            await sleep(0.1)
            numbers.append((await vfs.mknod(caller(), directory.ino, b"%d" % name, 0o644, 0)).ino)
        assert vfs._writeback._keys.numbers_left, "the mount has no range"

    async def all_make() -> None:
        await scene.until(scene.all_alive, "the namenode is there")
        await sleep(6)  # nothing is given while sessions of before may come back
        for mount in mounts:
            await mount.is_there.wait()
            await world.run(mount.process, again_where_stale(partial(make, mount.vfs)))

    for mount in mounts:
        await mount.start()
    await all_make()
    await sleep(15)  # datanodes have a copy of the metadata, and get no other
    for name, value in {"DFS_CHECKPOINT_EVERY": "3600", "DFS_LOG_COPIES": "0"}.items():
        scene.namenode.set(name, value)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await all_make()
    mounts[0].kill(silently=False, away_s=0.1)
    await all_make()
    scene.restart_on()
    await all_make()
    assert (await scene.call("GET", "/fs/24")).status == 404, "the copy is not an old one"
    assert len(set(numbers)) == len(numbers)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_silent_mount_is_waited_for_once(scene: Scene) -> None:
    """Whatever the number of its directories."""
    world = scene.world
    own, other = (Mount(world, number, completes=True) for number in (4, 5))
    for mount in (own, other):
        await mount.start()
    directories = [ROOT]
    for _ in range(5):
        directories.append((await world.run(own.process, own.vfs.mkdir(caller(), directories[-1], b"d", 0o777))).ino)
        await sleep(0.1)
    assert len(own.vfs._writeback._keys.directories) == 5
    scene.cluster.cut_off(own)
    began_s = world.loop.time()
    for directory in directories[1:]:
        await Program(world, other, directory).make(b"theirs", 2)
    assert 4.5 < world.loop.time() - began_s < 7


@scenario(1)
async def test_a_directory_is_not_given_again_and_again_to_two_that_take_turns(scene: Scene) -> None:
    world = scene.world
    mounts = [Mount(world, number, completes=True) for number in (4, 5)]
    for mount in mounts:
        await mount.start()
    directory = (await world.run(mounts[0].process, mounts[0].vfs.mkdir(caller(), ROOT, b"both", 0o777))).ino
    began_s = world.loop.time()
    for number in range(300):
        await Program(world, mounts[number // 3 % 2], directory).make(b"%d" % number, 1)
        await sleep(0.02)
    recalls = sum(one["recalls"] for one in (await scene.call("GET", "/cluster/mounts")).json()["mounts"])
    assert 0 < recalls <= 1 + (world.loop.time() - began_s) / 2


def slow_down_commits(seconds: float) -> None:
    commit = LmdbEngine.commit

    def slow_commit(engine: LmdbEngine, group: Any) -> Any:
        threads.sleep(seconds)
        return commit(engine, group)

    LmdbEngine.start = lambda *_: False  # every commit goes through the thread
    LmdbEngine.commit = slow_commit  # type: ignore[method-assign,assignment]


@scenario(2)
async def test_what_a_mount_has_told_is_seen_though_the_disk_takes_its_time(scene: Scene) -> None:
    """Meanwhile the mount has nothing else to say."""
    world, (own, other, directory) = scene.world, await own_directory(scene)
    first, second = Program(world, own, directory), Program(world, other, directory)
    slow_down_commits(4.0)
    began_s = world.loop.time()
    await first.make(b"new", 1)
    await sleep(0.2)
    await first.make(b"behind", 1)  # it is told when the first one is answered
    assert world.loop.time() - began_s < 0.5, "the directory is not the mount's own"
    await sleep(1.2)
    assert await second.owner(b"behind") == 1
    assert await second.owner(b"new") == 1


async def own_directory(scene: Scene) -> tuple[Mount, Mount, InodeId]:
    """A mount, another one, and a directory that is the first one's, with the files 0 to 4."""
    world = scene.world
    own, other = (Mount(world, number, completes=completes) for number, completes in ((4, True), (5, False)))
    for mount in (own, other):
        await mount.start()
    directory = (await world.run(own.process, own.vfs.mkdir(caller(), ROOT, b"own", 0o777))).ino
    for number in range(5):
        await Program(world, own, directory).make(b"%d" % number, 1)
        await sleep(0.2)
    return own, other, directory


async def remove_untold(scene: Scene) -> tuple[Mount, InodeId]:
    """The mount has removed /own/3, and no namenode hears of it until the network is mended."""
    own, _, directory = await own_directory(scene)
    scene.cluster.cut_off(own)
    await Program(scene.world, own, directory).remove(b"3")
    return own, directory


@scenario(1)
async def test_a_directory_that_has_changed_places_with_another_one_is_asked_back(scene: Scene) -> None:
    world, (own, other, directory) = scene.world, await own_directory(scene)
    made = [await world.run(own.process, own.vfs.mkdir(caller(), directory, name, 0o777)) for name in (b"x", b"y")]
    await world.run(own.process, own.vfs.rename(caller(), directory, b"x", directory, b"y", EXCHANGE))
    await sleep(0.2)
    for one in made:
        await Program(world, other, one.ino).make(b"theirs", 2)
        assert await Program(world, own, one.ino).owner(b"theirs") == 2


@scenario(1)
async def test_a_new_namenode_waits_for_a_mount_that_has_much_to_tell(scene: Scene) -> None:
    world, (own, other, directory) = scene.world, await own_directory(scene)

    async def make_many() -> None:
        for name in (*(b"n%d" % number for number in range(300)), b"lock"):
            await own.vfs.mknod(caller(1), directory, name, 0o644, 0)

    await world.run(own.process, make_many())
    scene.kill(scene.namenode)
    locking = create_task(Program(world, other, directory).make(b"lock", 2))
    await sleep(8)
    slow_down_commits(0.8)
    scene.namenode.start()
    with pytest.raises(Exists):
        await locking


@scenario(1)
async def test_steps_that_are_told_again_to_a_full_disk_are_not_done_again(scene: Scene) -> None:
    """The answer to them is lost with the namenode, whose successor fails all commits at first."""
    world, (own, other, directory) = scene.world, await own_directory(scene)
    with patch.object(Session, "answer"):
        await world.run(own.process, own.vfs.rename(caller(), directory, b"0", directory, b"1", EXCHANGE))
        await sleep(0.2)
        await Program(world, own, directory).remove(b"3")
        scene.kill(scene.namenode)
    transact = LmdbEngine.transact

    async def fail_for_mounts(engine: LmdbEngine, run: Any, by: object = None) -> Any:
        if isinstance(by, Session):
            raise NoSpace
        return await transact(engine, run, by)

    with patch.object(LmdbEngine, "transact", fail_for_mounts):
        scene.namenode.start()
        await sleep(3)
    await sleep(20)
    assert not own.vfs._writeback.losses
    assert await Program(world, other, directory).owner(b"3") == 0


@scenario(1)
async def test_a_write_beside_a_rename_that_replaces_its_file_is_no_conflict(scene: Scene) -> None:
    """The rename comes from a directory that is not leased, so the namenode applies it."""
    world, (own, other, directory) = scene.world, await own_directory(scene)
    source = (await world.run(other.process, other.vfs.mkdir(caller(), ROOT, b"source", 0o777))).ino
    await Program(world, other, source).make(b"theirs", 2)
    await Program(world, own, source).owner(b"theirs")

    def answer_late(session: Session, answer: Any, *args: Any) -> None:
        get_running_loop().call_later(0.4, answer, session, *args)

    async def write_while_replaced() -> None:
        _, opened = await own.vfs.create(caller(), directory, b"new", 0o666, os.O_WRONLY | os.O_CREAT)
        await own.vfs.syncfs()
        with patch.object(Session, "answer", partialmethod(answer_late, Session.answer)):
            renaming = create_task(own.vfs.rename(caller(), source, b"theirs", directory, b"new", 0))
            await sleep(0.2)
        assert not renaming.done()
        await own.vfs.write(caller(), opened.handle, 0, b"late", append=False, kill_privileges=False)
        await own.vfs.flush(opened.handle, LockOwner(1))
        await renaming
        await own.vfs.fsync(opened.handle, data_only=False)

    await world.run(own.process, write_while_replaced())
    assert (await scene.call("GET", "/fs/lost+found")).status == 404
