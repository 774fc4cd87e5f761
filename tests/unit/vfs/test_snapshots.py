"""`.snapshots` in the core of a mount: what is cached, for how long, and what is refused."""

from __future__ import annotations

import os
import time

import pytest
from msgspec.structs import replace

from dfslib.errors import CrossesSnapshot, NotFound, ReadOnly, Stale
from dfslib.model import ROOT, SNAPSHOTS
from dfslib.mount.fuse.protocol import pack_entry
from dfslib.namenode.history.snapshots import table
from dfslib.namenode.sessions import writeback as session_writeback
from dfslib.namenode.sessions.lease_table import Holder
from dfslib.tree import records
from dfslib.vfs.cache.snapshots import SnapshotCache
from dfslib.vfs.filesystem import AttrUpdate
from dfslib.wire import session as wire
from dfslib.wire.leases import SNAPSHOT_LEASE_S
from tests.unit.vfs.test_read_leases import PROGRAM, counted, read, with_mounts, write
from tests.unit.vfs.test_writeback import make, own_directory


async def take(namenode, name=b"s"):
    def run(txn):
        return table.take(txn, records.get_attr(txn, ROOT), name, table.Kind.NAMED, time.time_ns())

    return await namenode.engine.transact(run)


async def walk(vfs, path, ino=ROOT):
    for name in path.split(b"/"):
        ino = (vfs.find_name(PROGRAM, ino, name) or await vfs.lookup(PROGRAM, ino, name)).ino
    return ino


async def listing(vfs, ino):
    handle = (vfs.find_directory(PROGRAM, ino) or await vfs.opendir(PROGRAM, ino)).handle
    names = [entry.name for entry in await vfs.readdir(PROGRAM, handle, 2)]
    vfs.releasedir(handle)
    return names


def test_a_new_snapshot_is_found_despite_cached_listings_and_misses():
    async def run(namenode, vfs):
        await write(vfs, b"f", b"old")
        assert await listing(vfs, ROOT) == [b"f"]
        with pytest.raises(NotFound):
            await walk(vfs, SNAPSHOTS)
        await take(namenode)
        assert not vfs.is_missing(PROGRAM, ROOT, SNAPSHOTS)
        snapshots = await walk(vfs, SNAPSHOTS)
        assert (await listing(vfs, ROOT), await listing(vfs, snapshots)) == ([b"f"], [b"s"])
        await write(vfs, b"f", b"new")
        await take(namenode, b"t")
        assert not vfs.is_missing(PROGRAM, snapshots, b"t")
        assert [await read(vfs, await walk(vfs, path, snapshots)) for path in (b"s/f", b"t/f")] == [b"old", b"new"]

    with_mounts(1, run)


@pytest.mark.parametrize("names_max", [1024, 0])
def test_a_leased_directory_shows_snapshots_and_stays_leased(monkeypatch, names_max):
    monkeypatch.setattr(session_writeback, "_NAMES_MAX", names_max)

    async def run(namenode, vfs):
        directory = (await vfs.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        await make(vfs, directory, b"f", b"old")
        await vfs._writeback.release_directories([directory])
        while not vfs._writeback._keys.has_names(directory):
            await make(vfs, directory, b"other", b"")
        await vfs.syncfs()
        await take(namenode)
        await vfs.unlink(PROGRAM, directory, b"f")
        for _ in range(2):
            assert await read(vfs, await walk(vfs, b".snapshots/s/f", directory)) == b"old"
        assert directory in namenode.sessions.leases.directories()
        assert SNAPSHOTS not in await listing(vfs, directory)

    with_mounts(1, run, completes=True)


def test_a_directory_that_is_not_flushed_yet_has_no_snapshots():
    async def run(namenode, vfs):
        parent = await own_directory(vfs)
        await take(namenode)
        new = (await vfs.mkdir(PROGRAM, parent, b"new", 0o755)).ino
        with pytest.raises(NotFound):
            await walk(vfs, SNAPSHOTS, new)
        stored = await vfs.mkdir(PROGRAM, new, SNAPSHOTS, 0o755)
        await vfs.syncfs()
        assert await walk(vfs, SNAPSHOTS, new) == stored.ino

    with_mounts(1, run, completes=True)


def test_changes_are_refused_and_reads_set_no_access_time():
    async def run(namenode, vfs):
        live = await write(vfs, b"f", b"old")
        await take(namenode)
        top, file = await walk(vfs, b".snapshots/s"), await walk(vfs, b".snapshots/s/f")
        before, asked = await vfs.getattr(PROGRAM, file, None), counted(vfs)
        for error, call in [
            (ReadOnly, vfs.open(PROGRAM, file, os.O_RDWR)),
            (ReadOnly, vfs.create_unnamed(PROGRAM, top, 0o644, os.O_RDWR)),
            (ReadOnly, vfs.setattr(PROGRAM, file, AttrUpdate(size=0), None)),
            (ReadOnly, vfs.set_immutable(PROGRAM, file, immutable=True)),
            (ReadOnly, vfs.rmdir(PROGRAM, ROOT, SNAPSHOTS)),
            (CrossesSnapshot, vfs.link(PROGRAM, file, ROOT, b"new")),
            (ReadOnly, vfs.link(PROGRAM, live, top, b"new")),
        ]:
            with pytest.raises(error):
                await call
        assert not asked
        assert await read(vfs, file) == b"old"
        assert await vfs.getattr(PROGRAM, file, None) == before

    with_mounts(1, run)


@pytest.mark.parametrize("is_opened_again", [False, True])
def test_an_open_file_never_reads_the_snapshot_that_reuses_its_number(is_opened_again):
    async def run(namenode, vfs):
        await write(vfs, b"f", b"old")
        first = await take(namenode)
        ino = await walk(vfs, b".snapshots/s/f")
        before, old = await vfs.getattr(PROGRAM, ino, None), (await vfs.open(PROGRAM, ino, os.O_RDONLY)).handle
        await write(vfs, b"f", b"new")

        def wrap_around(txn):
            table.remove(txn, first.generation)
            table.put_head(txn, replace(table.get_head(txn), generation=first.generation + 16_382))

        await namenode.engine.transact(wrap_around)
        now_s = vfs._snapshots.now_s
        vfs._snapshots.now_s = lambda: now_s() + SNAPSHOT_LEASE_S  # a request to delete it waits for that long
        await take(namenode, b"t")
        if is_opened_again:
            assert await walk(vfs, b".snapshots/t/f") == ino
            assert await read(vfs, ino) == b"new"
            after = await vfs.getattr(PROGRAM, ino, None)
            assert pack_entry(after, 0)[:16] != pack_entry(before, 0)[:16], "the kernel needs another generation"
        vfs._files.get(old).file.layouts.forget()  # as when a block has moved
        _, copy = await vfs.create(PROGRAM, ROOT, b"copy", 0o644, os.O_WRONLY)
        for call in (
            vfs.read(old, 0, 3), vfs.seek(old, 0, os.SEEK_HOLE), vfs.copy_range(PROGRAM, old, 0, copy.handle, 0, 3),
        ):  # fmt: skip
            with pytest.raises(Stale):
                await call

    with_mounts(1, run)


def test_a_lease_ends_on_the_mount_before_the_namenode_stops_waiting():
    async def run(namenode, vfs):
        await write(vfs, b"f", b"old")
        await take(namenode)
        request = wire.Lookup(await walk(vfs, b".snapshots/s"), b"f", file=True)
        answer = await vfs._session.call(request)
        ino, now_s = answer.attr.ino, 10.25
        cache, holder = SnapshotCache(lambda: now_s), Holder("id", "name", 10.0)
        holder.grant([ROOT])
        assert holder.snapshots_expire_s == 10.0
        holder.grant([ino])
        cache.learn(request, answer, 10.0)
        assert (cache.find(request.parent, b"f"), cache.file(ino)) == (ino, answer)
        assert now_s + cache.left_s(ino) == 10.0 + SNAPSHOT_LEASE_S < holder.snapshots_expire_s
        now_s = 10.0 + SNAPSHOT_LEASE_S
        assert (cache.find(request.parent, b"f"), cache.attr(ino), cache.file(ino)) == (None, None, None)

    with_mounts(1, run)
