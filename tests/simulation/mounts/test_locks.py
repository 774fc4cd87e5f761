"""Locks of two mounts exclude each other also where the namenode starts anew, and knows only what the mounts claim."""

from __future__ import annotations

import os
from asyncio import Event, Task, gather, sleep, wait
from contextlib import suppress

import pytest

from dfslib.errors import LockLost, Unavailable, WouldBlock
from dfslib.model import ROOT
from dfslib.peer.session.client import Call
from dfslib.vfs.filesystem import Handle, Lock, LockKind, LockOwner
from dfslib.wire.session import LOCK_END
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.metadata.test_group import members

READ, WRITE, UNLOCK = LockKind.READ, LockKind.WRITE, LockKind.UNLOCK
OWNER = LockOwner(1)


class Program:
    """Has `/file` open on a mount of its own."""

    def __init__(self, scene: Scene, mount: Mount, handle: Handle) -> None:
        self._world = scene.world
        self.mount = mount
        self._handle = handle

    def lock(self, kind: LockKind, start: int = 0, end: int = 9, *, waits: bool = False) -> Task[None]:
        asking = self.mount.vfs.set_lock(self._handle, OWNER, Lock(kind, start, end, 1), flock=False, wait=waits)
        return self._world.start(self.mount.process, asking)

    def look(self, kind: LockKind) -> Task[Lock | None]:
        return self._world.start(self.mount.process, self.mount.vfs.get_lock(self._handle, OWNER, Lock(kind, 0, 9, 1)))

    def flock(self, kind: LockKind) -> Task[None]:
        asking = self.mount.vfs.set_lock(self._handle, OWNER, Lock(kind, 0, LOCK_END, 1), flock=True, wait=True)
        return self._world.start(self.mount.process, asking)

    async def write(self, data: bytes) -> None:
        await self._world.run(self.mount.process, self.mount.vfs.write(caller(), self._handle, 0, data, append=False))

    async def fsync(self) -> None:
        await self._world.run(self.mount.process, self.mount.vfs.fsync(self._handle, data_only=False))


async def programs(scene: Scene, count: int = 2) -> list[Program]:
    await scene.write("/file", b"")
    found = []
    for number in range(count):
        mount = Mount(scene.world, number, completes=False)
        await mount.start()
        attr = await scene.world.run(mount.process, mount.vfs.lookup(caller(), ROOT, b"file"))
        opened = await scene.world.run(mount.process, mount.vfs.open(caller(), attr.ino, os.O_RDWR))
        found.append(Program(scene, mount, opened.handle))
    return found


async def interrupt(call: Task[None]) -> None:
    await sleep(1)
    call.cancel()
    await wait([call])


async def convert_a_flock_beside_the_end_of(namenode: Server, scene: Scene) -> None:
    holding, waiting = await programs(scene)
    await holding.flock(READ)
    await waiting.flock(READ)
    conversion = waiting.flock(WRITE)
    await sleep(5)
    await holding.flock(WRITE)
    scene.kill(namenode)
    namenode.start()
    await sleep(20)
    assert not conversion.done()
    await holding.flock(UNLOCK)
    await conversion


@scenario(1)
async def test_a_flock_that_waits_to_be_converted_is_not_claimed(scene: Scene) -> None:
    await convert_a_flock_beside_the_end_of(scene.namenode, scene)


@scenario(1, namenodes=3)
async def test_a_flock_that_waits_to_be_converted_is_not_claimed_from_the_next_leader(scene: Scene) -> None:
    leader, *_ = await members(scene)
    await convert_a_flock_beside_the_end_of(leader, scene)


async def downgrade_without_an_answer(scene: Scene, end: int) -> None:
    writer, reader = await programs(scene)
    await reader.lock(READ, 100, 100)  # so that its generation is the older one
    await writer.lock(WRITE)
    reading = reader.lock(READ, waits=True)
    await sleep(0.5)
    scene.world.network.cut(scene.namenode.process, writer.mount.process)
    downgrade = writer.lock(READ, 0, end)
    await wait([reading], timeout=1)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await sleep(5)
    scene.world.network.mend()
    await downgrade
    await reading
    with pytest.raises(WouldBlock):
        await writer.lock(WRITE)


@scenario(1)
async def test_a_write_lock_that_became_a_read_lock_without_an_answer_is_not_claimed(scene: Scene) -> None:
    await downgrade_without_an_answer(scene, 9)


@scenario(1)
async def test_a_write_lock_that_became_a_longer_read_lock_without_an_answer_is_not_claimed(scene: Scene) -> None:
    await downgrade_without_an_answer(scene, 19)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_lock_of_a_lost_session_is_not_claimed_from_the_next_namenode(scene: Scene) -> None:
    """That one starts while the mount opens its files again."""
    away, other = await programs(scene)
    await away.lock(WRITE)
    scene.cluster.cut_off(away.mount)
    await away.write(b"old")
    await other.lock(WRITE, waits=True)
    await other.write(b"new")
    await other.lock(UNLOCK)
    files, is_opening = away.mount.vfs._files, Event()
    recover = files.recover

    async def watched(call: Call, *, lost: bool) -> None:
        is_opening.set()
        await recover(call, lost=lost)

    files.recover = watched  # type: ignore[method-assign]
    scene.world.network.mend()
    await is_opening.wait()
    scene.kill(scene.namenode)
    scene.namenode.start()
    await sleep(15)
    with pytest.raises(LockLost):
        await away.fsync()
    assert await scene.read("/file") == b"new"


@scenario(1)
async def test_a_request_that_is_interrupted_takes_no_other_lock_along(scene: Scene) -> None:
    """Neither what the program had before, nor what it asks for behind the signal."""
    one, other = await programs(scene)
    await one.lock(READ, 20, 29)
    await scene.stop(scene.namenode)
    await interrupt(one.lock(WRITE, 0, 39, waits=True))
    again = one.lock(WRITE, waits=True)
    await sleep(1)
    scene.namenode.start()
    await again
    await sleep(5)
    for held in (0, 20):
        with pytest.raises(WouldBlock):
            await other.lock(WRITE, held, held)
    for free in (10, 30):
        await other.lock(WRITE, free, free + 9)


async def free_bytes(other: Program, *places: int) -> list[int]:
    """Those of the places that another program can lock."""
    free = []
    for place in places:
        with suppress(WouldBlock):
            await other.lock(WRITE, place, place)
            free.append(place)
    return free


@scenario(1)
async def test_a_request_that_is_interrupted_leaves_what_another_thread_gets(scene: Scene) -> None:
    one, other = await programs(scene)
    await scene.stop(scene.namenode)
    interrupted, staying = one.lock(WRITE, 0, 19, waits=True), one.lock(WRITE, 10, 29, waits=True)
    await interrupt(interrupted)
    scene.namenode.start()
    await staying
    await sleep(5)
    assert await free_bytes(other, 0, 9, 10, 19, 29) == [0, 9]


@scenario(1)
async def test_threads_that_are_all_interrupted_leave_nothing_locked(scene: Scene) -> None:
    """The second one still waits when the first one has failed."""
    one, other = await programs(scene)
    await other.lock(WRITE, 29, 29)
    await scene.stop(scene.namenode)
    first, second = one.lock(WRITE, 0, 19, waits=True), one.lock(WRITE, 10, 29, waits=True)
    await interrupt(first)
    scene.namenode.start()
    await sleep(20)
    await interrupt(second)
    await sleep(5)
    assert await free_bytes(other, 0, 10, 19, 20) == [0, 10, 19, 20]


@scenario(1)
async def test_what_an_interrupted_thread_was_granted_is_not_kept_for_one_that_waits(scene: Scene) -> None:
    """The one that waits does so for a program that wants those bytes: no program has made a deadlock."""
    one, other, third = await programs(scene, 3)
    await third.lock(WRITE, 10, 10)
    await other.lock(WRITE, 29, 29)
    interrupted, staying = one.lock(WRITE, 0, 19, waits=True), one.lock(WRITE, 10, 29, waits=True)
    await sleep(1)
    wanting = other.lock(WRITE, 10, 10, waits=True)
    await sleep(1)
    scene.world.network.cut(scene.namenode.process, one.mount.process)
    await third.lock(UNLOCK, 10, 10)
    await interrupt(interrupted)
    scene.world.network.mend()
    await wait([wanting], timeout=300)
    wanting.result()
    assert not staying.done()
    await other.lock(UNLOCK, 0, 29)
    await staying


@scenario(1)
async def test_a_lock_that_another_thread_unlocks_at_once_is_not_claimed(scene: Scene) -> None:
    one, other = await programs(scene)
    await one.lock(WRITE, 100, 100)
    await gather(one.lock(WRITE), one.lock(UNLOCK))
    await free_bytes(other, 0)  # where the unlock came last
    scene.kill(scene.namenode)
    scene.namenode.start()
    await sleep(60)
    for program in one, other:
        await program.write(b"no lock is lost")
        await program.fsync()


@scenario(1)
async def test_an_unlock_that_comes_late_takes_no_lock_along_that_another_thread_has_waited_for(scene: Scene) -> None:
    one, other = await programs(scene)
    await other.lock(WRITE)
    waiting = one.lock(WRITE, waits=True)
    await sleep(1)
    scene.world.network.cut(one.mount.process, scene.namenode.process)
    await interrupt(one.lock(UNLOCK))
    await other.lock(UNLOCK)
    scene.world.network.mend()
    await waiting
    await sleep(5)
    assert await free_bytes(other, 0) == []


@scenario(1)
async def test_an_unlock_does_not_wait_the_grace_time_behind_another_thread(scene: Scene) -> None:
    one, gone = await programs(scene)
    await one.lock(WRITE)
    scene.cluster.cut_off(gone.mount)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await sleep(5)
    locking = one.lock(WRITE, 5, 20)
    await sleep(1)
    await one.lock(UNLOCK)
    assert not locking.done()
    await locking


@scenario(1)
async def test_a_read_lock_that_fails_leaves_a_write_lock_that_came_meanwhile(scene: Scene) -> None:
    one, other = await programs(scene)
    for start in 10, 30:
        await one.lock(WRITE, start, start + 9)
    for place in 0, 49:
        await other.lock(WRITE, place, place)
    reading = one.lock(READ, 0, 49, waits=True)
    await sleep(1)
    await one.lock(WRITE, 20, 29)
    await other.lock(UNLOCK, 0, 0)
    await interrupt(reading)
    await sleep(5)
    with pytest.raises(WouldBlock):
        await other.lock(READ, 20, 29)


@scenario(1)
async def test_a_longer_read_lock_that_is_refused_leaves_no_part_of_it(scene: Scene) -> None:
    one, other = await programs(scene)
    await one.lock(WRITE, 10, 19)
    await other.lock(WRITE, 20, 29)
    with pytest.raises(WouldBlock):
        await one.lock(READ, 0, 29)
    await sleep(5)
    assert await free_bytes(other, 0, 10) == [0]


@scenario(1)
async def test_a_lock_that_is_granted_when_its_call_has_failed_is_given_back(scene: Scene) -> None:
    """The namenode waits for a dead mount's claims for longer than a program waits for one that it cannot reach."""
    one, other, dead = await programs(scene, 3)
    scene.world.network.lose(dead.mount.process, silently=False)
    dead.mount.process.end()
    await scene.stop(scene.namenode)
    scene.namenode.start()
    await sleep(5)
    locking = one.lock(WRITE)
    await sleep(1)
    scene.cluster.cut_off(one.mount)
    with pytest.raises(Unavailable):
        await locking
    scene.world.network.mend()
    await sleep(60)
    await other.lock(WRITE)


async def lock_beside_a_mount_that_ends_with(namenode: Server, scene: Scene) -> None:
    """As when one host had both. The grace time is longer than a program waits for a namenode that is away."""
    gone, staying = await programs(scene)
    await gone.lock(WRITE)
    scene.cluster.cut_off(gone.mount)
    scene.kill(namenode)
    namenode.start()
    await sleep(5)
    looking, locking = staying.look(WRITE), staying.lock(WRITE)
    await sleep(40)
    assert not looking.done()
    assert not locking.done()
    assert await looking is None
    await locking


@scenario(1)
async def test_locks_wait_for_a_mount_that_does_not_come_back(scene: Scene) -> None:
    await lock_beside_a_mount_that_ends_with(scene.namenode, scene)


@scenario(1, namenodes=3)
async def test_locks_wait_for_a_mount_that_does_not_come_to_the_next_leader(scene: Scene) -> None:
    leader, *_ = await members(scene)
    await lock_beside_a_mount_that_ends_with(leader, scene)


@scenario(1)
async def test_locks_do_not_wait_the_grace_time_for_a_namenode_that_is_away(scene: Scene) -> None:
    (program,) = await programs(scene, 1)
    scene.kill(scene.namenode)
    calls: list[Task[object]] = [program.look(WRITE), program.lock(WRITE)]
    await sleep(25)
    assert [type(call.exception()) for call in calls] == [Unavailable, Unavailable]
    scene.namenode.start()


@scenario(1)
async def test_locks_wait_on_where_the_mount_connects_again_just_when_their_time_is_up(scene: Scene) -> None:
    gone, staying = await programs(scene)
    scene.cluster.cut_off(gone.mount)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await sleep(5)
    looking, locking = staying.look(WRITE), staying.lock(WRITE)
    await sleep(10)
    scene.cluster.cut_off(staying.mount)
    await sleep(12)
    scene.world.network.mend()
    assert await looking is None
    await locking
