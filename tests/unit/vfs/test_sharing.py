"""Open modes and lock claims when sessions end, the namenode restarts, or a client lies."""

from __future__ import annotations

import asyncio
import os
import struct

import pytest

from dfslib.errors import InputOutput, InUse, LockLost, Stale, WouldBlock
from dfslib.model import ROOT
from dfslib.tree.unlink import free_orphans
from dfslib.vfs.filesystem import Caller, Lock, LockKind, LockOwner
from dfslib.wire import session as wire
from tests.deadline import until
from tests.stale import again_where_stale
from tests.unit.vfs.test_read_leases import with_two_mounts
from tests.unit.vfs.test_replay import Shell, tree

PROGRAM, OWNER = Caller(0, 0, 7), LockOwner(1)
EXECUTE = 0x20
WRITE_LOCK = Lock(LockKind.WRITE, 0, 9, 7)


async def create(vfs, name, flags=os.O_RDWR):
    return (await vfs.create(PROGRAM, ROOT, name, 0o755, flags | os.O_CREAT))[1]


async def open_file(vfs, name, flags=os.O_RDWR):
    async def attempt():
        return await vfs.open(PROGRAM, (await vfs.lookup(PROGRAM, ROOT, name)).ino, flags)

    return await again_where_stale(attempt)


async def lock(vfs, opened, wanted=WRITE_LOCK):
    await vfs.set_lock(opened.handle, OWNER, wanted, flock=False, wait=False)


async def write(vfs, opened, data):
    await vfs.write(PROGRAM, opened.handle, 0, data, append=False)
    await vfs.fsync(opened.handle, data_only=False)


async def come_back(namenode, number):
    namenode.doors[number].is_open = True
    await namenode.mounts[number].getattr(PROGRAM, ROOT, None)


def test_modes_end_with_their_handles_while_the_file_stays_open():
    async def run(namenode, here, there):
        writer = await create(here, b"f")
        await open_file(here, b"f", os.O_RDONLY)
        with pytest.raises(InUse):
            await open_file(there, b"f", EXECUTE)
        await here.write(PROGRAM, writer.handle, 0, b"last", append=False)
        await here.release(writer.handle)
        program = await open_file(there, b"f", EXECUTE)
        assert b"".join(await there.read(program.handle, 0, 9)) == b"last"
        await open_file(there, b"f", os.O_RDONLY)
        with pytest.raises(InUse):
            await create(here, b"f", os.O_WRONLY | os.O_TRUNC)
        await there.release(program.handle)
        assert not (await open_file(here, b"f")).direct

    with_two_mounts(run)


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, 1])
def test_a_restart_keeps_the_right_to_map_where_it_was(first):
    async def run(namenode, here, there):
        mapped = await create(here, b"f")
        assert (await open_file(there, b"f")).direct
        for number in (0, 1):
            await namenode.cut(number)
        await namenode.restart()
        await come_back(namenode, first)
        await come_back(namenode, 1 - first)
        assert (await open_file(there, b"f")).direct
        await here.release(mapped.handle)
        assert not (await open_file(there, b"f")).direct

    with_two_mounts(run)


def test_a_mount_that_lost_a_lock_cannot_write_the_files_that_another_host_took_over():
    async def run(namenode, here, there):
        index, log, unrelated = [await create(here, name) for name in (b"index", b"log", b"unrelated")]
        await lock(here, index)
        await namenode.cut(0)
        await namenode.give_up(0)
        await here.write(PROGRAM, log.handle, 0, b"zombie", append=False)
        await here.write(PROGRAM, index.handle, 2, b"locked", append=False)
        await lock(there, await open_file(there, b"index"))
        theirs = await open_file(there, b"log")
        await write(there, theirs, b"commit")
        await there.release(theirs.handle)
        await come_back(namenode, 0)
        with pytest.raises(LockLost):
            await here.fsync(log.handle, data_only=False)
        await write(here, unrelated, b"fine")
        with pytest.raises(LockLost):
            await here.syncfs()
        assert tree(namenode) == {
            "/index": "", "/log": "commit", "/unrelated": "fine",
            "/lost+found/m0/index": "\0\0locked", "/lost+found/m0/log": "zombie",
        }  # fmt: skip

    with_two_mounts(run)


def test_buffered_writes_to_a_file_that_was_removed_during_an_eviction_are_stored_before_the_mount_ends():
    async def run(namenode, here, there):
        _, mine = await here.create(Caller(1234, 99, 7), ROOT, b"f", 0o4750, os.O_WRONLY | os.O_CREAT)
        await namenode.evict(0)
        await here.write(PROGRAM, mine.handle, 0, b"the only copy", append=False)
        await there.unlink(PROGRAM, ROOT, b"f")
        await namenode.engine.transact(lambda txn: free_orphans(txn, 100, ()))
        await come_back(namenode, 0)
        for _ in range(2):
            with pytest.raises(Stale):
                await here.write(PROGRAM, mine.handle, 0, b"more", append=False)
        await namenode.mounts.pop(0).close()
        assert tree(namenode) == {"/lost+found/m0/f": "the only copy"}
        attr = await there.getattr(PROGRAM, await Shell(there, ROOT).ino("lost+found/m0/f"), None)
        assert (attr.uid, attr.gid, attr.mode) == (1234, 99, 0o750)

    with_two_mounts(run)


def test_an_evicted_mount_that_lost_no_lock_keeps_its_writes():
    async def run(namenode, here, there):
        mine = await create(here, b"f")
        await namenode.cut(0)
        await namenode.give_up(0)
        await here.write(PROGRAM, mine.handle, 6, b" and mine", append=False)
        await write(there, await open_file(there, b"f"), b"theirs")
        await come_back(namenode, 0)
        await here.fsync(mine.handle, data_only=False)
        assert namenode.content((await there.lookup(PROGRAM, ROOT, b"f")).ino) == b"theirs and mine"

    with_two_mounts(run)


def test_an_evicted_mount_does_not_overwrite_what_others_wrote_later():
    async def run(namenode, here, there):
        mine = await create(here, b"f", os.O_WRONLY)
        await namenode.evict(0)
        await here.write(PROGRAM, mine.handle, 0, b"earlier", append=False)
        await write(there, await open_file(there, b"f"), b"later")
        await come_back(namenode, 0)
        with pytest.raises(InputOutput):
            await here.fsync(mine.handle, data_only=False)
        with pytest.raises(InputOutput):
            await here.syncfs()
        assert tree(namenode) == {"/f": "later", "/lost+found/m0/f": "earlier"}

    with_two_mounts(run)


def test_a_commit_whose_answer_was_lost_in_an_eviction_is_no_conflict(monkeypatch):
    async def run(namenode, here, _):
        mine = await create(here, b"f", os.O_WRONLY)
        await here.write(PROGRAM, mine.handle, 0, b"mine", append=False)
        with monkeypatch.context() as patch:
            patch.setattr(here._session, "_take", lambda message: None)
            syncing = asyncio.create_task(here.fsync(mine.handle, data_only=False))
            await until(lambda: tree(namenode) == {"/f": "mine"})
            await namenode.evict(0)
            await until(lambda: not here._session.connected)
        await come_back(namenode, 0)
        await syncing
        assert tree(namenode) == {"/f": "mine"}

    with_two_mounts(run)


@pytest.mark.slow
@pytest.mark.parametrize("liar_is_first", [False, True])
@pytest.mark.parametrize("receipt", ["none", "released", "other bytes", "forged"])
@pytest.mark.parametrize("kind", [LockKind.WRITE, LockKind.READ], ids=["held", "downgraded"])
def test_a_false_claim_after_a_restart_takes_no_lock_away(liar_is_first, receipt, kind):
    async def run(namenode, honest, liar):
        mine = await create(honest, b"f")
        theirs = await open_file(liar, b"f")
        ino = (await liar.lookup(PROGRAM, ROOT, b"f")).ino
        released = await liar._session.call(wire.SetLock(ino, OWNER, LockKind.WRITE, 0, 9))
        await liar._session.call(wire.SetLock(ino, OWNER, LockKind.UNLOCK, 0, 9))
        await lock(honest, mine)
        later = await liar._session.call(wire.SetLock(ino, OWNER, LockKind.WRITE, 10, 19))
        forged = struct.pack(">Q?QQ", 1 << 62, True, 0, 9) + later.receipt[-16:]
        shown = {"none": b"", "released": released.receipt, "other bytes": later.receipt, "forged": forged}[receipt]
        liar._locks._held.set(
            next(iter(honest._locks._held.of(ino)))[0], WRITE_LOCK._replace(receipt=shown), generation=1 << 62
        )

        for number in (0, 1):
            await namenode.cut(number)
        downgrade = asyncio.create_task(lock(honest, mine, WRITE_LOCK._replace(kind=kind)))
        await namenode.restart()
        for number in (1, 0) if liar_is_first else (0, 1):
            await come_back(namenode, number)
        await downgrade
        await write(honest, mine, b"still mine")
        with pytest.raises((WouldBlock, LockLost)):
            await lock(liar, theirs)

    with_two_mounts(run)
