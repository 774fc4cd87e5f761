"""A volume answers a busy program's lock calls by itself, and other holders see only that program's real locks."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep

import pytest

from dfslib.errors import WouldBlock
from dfslib.vfs.filesystem import Lock, LockKind, LockOwner
from dfslib.wire.session import SetLock
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.mounts.test_volume_holders import Host, holder
from tests.unit.vfs.test_read_leases import counted

pytestmark = pytest.mark.slow

READ, WRITE, UNLOCK = LockKind.READ, LockKind.WRITE, LockKind.UNLOCK


class Program:
    def __init__(self, host, handle, owner=1):
        self.host, self.handle, self._owner = host, handle, LockOwner(owner)

    def lock(self, kind, byte, *, wait=False):
        call = self.host.vfs.set_lock(self.handle, self._owner, Lock(kind, byte, byte, 1), flock=False, wait=wait)
        return self.host.start(call)

    async def cycle(self, times):
        for _ in range(times):
            await self.lock(WRITE, 5)
            await self.lock(UNLOCK, 5)


async def busy_and_other(scene, token=None):
    """Return a program on a volume that holds byte 0 shared and byte 1 alone, and one on a plain mount."""
    host = await holder(scene, token=token)
    busy = Program(host, await host.run(host.create(b"db", b"")))
    plain = await Host(scene, 2, volume=None).join()
    attr = await plain.run(plain.vfs.lookup(caller(), host.root, b"db"))
    other = Program(plain, (await plain.run(plain.vfs.open(caller(), attr.ino, os.O_WRONLY))).handle)
    await busy.cycle(8)
    asked = counted(host.vfs)
    await busy.cycle(50)
    await busy.lock(READ, 0)
    await busy.lock(WRITE, 1)
    assert "SetLock" not in asked
    return busy, other


async def require_only_real_locks(other):
    await other.lock(WRITE, 5)
    await other.lock(READ, 0)
    for kind, byte in ((WRITE, 0), (READ, 1)):
        with pytest.raises(WouldBlock):
            await other.lock(kind, byte)


@scenario(1)
async def test_another_host_meets_only_the_real_locks(scene):
    busy, other = await busy_and_other(scene)
    await require_only_real_locks(other)
    with pytest.raises(WouldBlock):
        await busy.cycle(1)


@scenario(1)
async def test_another_local_program_meets_only_the_real_locks(scene):
    busy, _ = await busy_and_other(scene)
    await require_only_real_locks(Program(busy.host, busy.handle, owner=2))


@scenario(1)
async def test_waiting_host_gets_a_free_range_within_a_second(scene):
    busy, other = await busy_and_other(scene)
    waiting = other.lock(WRITE, 9, wait=True)
    async with asyncio.timeout(1.1):
        while not waiting.done():
            await busy.cycle(1)
            await sleep(0.01)
    await waiting


@scenario(1)
async def test_only_the_real_locks_are_reclaimed_after_a_restart(scene):
    busy, other = await busy_and_other(scene)
    scene.kill(scene.namenode)
    scene.namenode.start()
    await scene.until(scene.all_back, "the namenode is back")
    await require_only_real_locks(other)
    await busy.lock(UNLOCK, 1)
    await other.lock(WRITE, 1)


@scenario(1)
async def test_volume_with_a_scoped_token_answers_lock_calls(scene):
    _, other = await busy_and_other(scene, await scene.token("/volumes"))
    await require_only_real_locks(other)


@scenario(1)
async def test_own_call_during_the_return_of_a_whole_file_is_no_contention(scene):
    busy, _ = await busy_and_other(scene)
    session, is_returning = busy.host.vfs._session, asyncio.Event()
    call = session.call

    async def slowly(operation, **options):
        answer = await call(operation, **options)
        if isinstance(operation, SetLock):
            is_returning.set()
            await sleep(0.01)
        return answer

    session.call = slowly
    await is_returning.wait()
    await busy.cycle(10)
    asked = counted(busy.host.vfs)
    await busy.cycle(20)
    assert "SetLock" not in asked
