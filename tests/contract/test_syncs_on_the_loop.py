"""A single namenode syncs its log on the event loop only while that delays nothing else for long."""

import asyncio
import errno
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime import system
from dfslib.runtime.system import CLOCK, SYSTEM, SystemDisk
from dfslib.tree.transactions.engine import Short, Undecided
from tests.contract.test_metadata_engine import getting, putting


class Disk(SystemDisk):
    def __init__(self, *, is_fast):
        self.is_fast = is_fast
        self.error = None
        self.thread = None

    def has_fast_syncs(self):
        return self.is_fast

    def sync_data(self, fd):
        self.thread = threading.current_thread()
        if self.error is not None:
            raise self.error


def opened(folder, disk):
    """Open an engine whose clock stands still, so that no flush becomes due."""
    return closing(LmdbEngine(folder, SYSTEM._replace(disk=disk, clock=CLOCK._replace(monotonic_s=lambda: 0.0))))


async def start_memtable(engine):
    for key in (b"first", b"second"):
        await engine.transact(putting(key))


@pytest.mark.parametrize(
    ("is_fast", "writers", "size", "is_on_loop"),
    [(True, 1, 4096, True), (False, 1, 4096, False), (True, 2, 4096, False), (True, 1, 100_000, False)],
)
def test_only_one_small_change_on_a_fast_disk_is_synced_on_the_loop(tmp_path, is_fast, writers, size, is_on_loop):
    async def write(engine):
        await start_memtable(engine)
        await asyncio.gather(*(engine.transact(Short(putting(b"key", bytes(size)))) for _ in range(writers)))

    disk = Disk(is_fast=is_fast)
    with opened(tmp_path, disk) as engine:
        asyncio.run(write(engine))
        assert (disk.thread is threading.current_thread()) == is_on_loop
        assert engine.read(getting(b"key")) == bytes(size)


def test_failed_sync_on_the_loop_stops_the_engine_and_hides_the_change(tmp_path):
    async def write(engine):
        await start_memtable(engine)
        disk.error = OSError(errno.EIO, "the disk has failed")
        for _ in range(2):
            with pytest.raises(Undecided):
                await engine.transact(Short(putting(b"key")))
            disk.error = None

    disk = Disk(is_fast=True)
    with opened(tmp_path, disk) as engine:
        asyncio.run(write(engine))
        assert disk.thread is threading.current_thread()
        assert engine.read(getting(b"key")) is None


def test_disk_counts_as_fast_only_after_many_fast_syncs_and_not_after_a_stall(monkeypatch):
    def sync(seconds):
        monkeypatch.setattr(system, "time", SimpleNamespace(monotonic=iter([0, seconds]).__next__))
        disk.sync_data(0)
        return disk.has_fast_syncs()

    monkeypatch.setattr(system, "os", SimpleNamespace(fdatasync=lambda _: None))
    disk = SystemDisk()
    assert not sync(0.0002)
    assert [sync(0.0002) for _ in range(50)][-1]
    assert not sync(0.02)
    assert not any(sync(0.002) for _ in range(100))
