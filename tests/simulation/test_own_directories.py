"""A mount that is not heard of relies on nothing that others may have changed, and changes nothing of theirs later."""

from __future__ import annotations

from asyncio import sleep
from typing import Any

from dfslib.model import ROOT
from dfslib.namenode.metadata.lmdb_engine import LmdbEngine
from tests.simulation import threads
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.own_directories import Program, part
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene


@scenario(2)
async def test_a_mount_is_cut_off_from_a_directory_of_its_own(scene: Scene) -> None:
    assert await part(scene.world, scene.cluster)


def slow_down_commits(seconds: float) -> None:
    commit = LmdbEngine._commit

    def slow_commit(engine: LmdbEngine, group: Any) -> Any:
        threads.sleep(seconds)
        return commit(engine, group)

    LmdbEngine._commit = slow_commit  # type: ignore[method-assign,assignment]


@scenario(2)
async def test_what_a_mount_has_told_is_seen_though_the_disk_takes_its_time(scene: Scene) -> None:
    """Meanwhile the mount has nothing else to say."""
    world = scene.world
    own, other = (Mount(world, number, completes=completes) for number, completes in ((4, True), (5, False)))
    for mount in (own, other):
        await mount.start()
    directory = (await world.run(own.process, own.vfs.mkdir(caller(), ROOT, b"own", 0o777))).ino
    first, second = Program(world, own, directory), Program(world, other, directory)
    for number in range(5):
        await first.make(b"%d" % number, 1)
        await sleep(0.2)
    slow_down_commits(4.0)
    began_s = world.loop.time()
    await first.make(b"new", 1)
    await sleep(0.2)
    await first.make(b"behind", 1)  # it is told when the first one is answered
    assert world.loop.time() - began_s < 0.5, "the directory is not the mount's own"
    await sleep(1.2)
    assert await second.owner(b"behind") == 1
    assert await second.owner(b"new") == 1
