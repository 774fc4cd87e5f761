"""A low namenode disk costs only as much history as the store needs."""

from __future__ import annotations

import os

from dfslib.model import ROOT, FileType
from dfslib.namenode.history.schedules.retention import HOUR_NS
from dfslib.namenode.history.snapshots import freeing
from dfslib.namenode.history.space import losses, own_disk
from dfslib.namenode.history.space.own_disk import OwnDisk
from dfslib.tree import keeping, unlink, versions
from dfslib.tree.create import NewInode, create
from dfslib.tree.transactions.engine import StoreSize
from tests.unit.namenode.test_schedules import on_a_tree

MIB = 1 << 20


class Disk:
    def __init__(self, tree, followers=None):
        self._tree = tree
        self._free_mib, self._size = 5000, StoreSize(100 * MIB, 0)
        self.watch = OwnDisk(tree.raw, self._space, lambda: self._size, lambda: tree.now_ns, followers)

    def _space(self):
        return os.statvfs_result((MIB, MIB, 100_000, self._free_mib, self._free_mib, 0, 0, 0, 0, 255))

    async def after(self, free_mib, grown=0, reusable_mib=0):
        """Run a round after the store has grown by so many versions. Return the numbers of versions and snapshots."""
        self._free_mib = free_mib
        self._size = StoreSize(self._size.used_bytes + grown * own_disk._VERSION_BYTES, reusable_mib * MIB)
        await self.watch.run_once()
        await freeing.free_all(self._tree.raw)
        kept = self._tree.raw.read(lambda txn: list(versions.scan_directory(txn, ROOT)))
        return len(kept), len(self._tree.snapshots())


async def with_history(tree):
    """Make 4 automatic snapshots and 10 versions."""

    def make_versions(txn):
        outer = keeping.KEEPER.set(keeping.Keeper(txn, versions.Author(), tree.now_ns, False, lambda _: True))
        for number in range(10):
            create(txn, ROOT, b"%d" % number, NewInode(type=FileType.FIFO, mode=0o644), tree.now_ns)
            unlink.unlink(txn, ROOT, b"%d" % number, tree.now_ns)
        keeping.KEEPER.reset(outer)

    await tree.run(HOUR_NS // 3, busy=True)
    await tree.change(make_versions)


@on_a_tree
async def test_disk_filled_by_other_programs_costs_no_history(tree, _):
    await with_history(tree)
    disk = Disk(tree)
    for free_mib in (5000, 600, 300, 100, 20):
        assert await disk.after(free_mib) == (10, 4)
        assert disk.watch.has_space == (free_mib > 128)
    assert tree.raw.read(lambda txn: losses.recent(txn, tree.now_ns)) == {}


@on_a_tree
async def test_versions_and_then_single_snapshots_give_way_as_the_store_grows(tree, _):
    await with_history(tree)
    disk, before = Disk(tree), tree.snapshots()
    rounds = [(600, 0), (600, 50), (400, 0), (400, 3), (400, -3), (400, 3), (400, 50), (400, 0), (400, 0), (400, 1)]
    assert [await disk.after(*one) for one in rounds] == [*[(10, 4)] * 3, *[(7, 4)] * 3, (0, 4), (0, 3), (0, 3), (0, 2)]
    assert tree.snapshots() == before[2:]
    [loss] = tree.raw.read(lambda txn: losses.recent(txn, tree.now_ns)).values()
    assert (loss.files, loss.snapshots) == (10, 2)


@on_a_tree
async def test_full_disk_costs_history_until_the_store_has_free_pages(tree, _):
    await with_history(tree)
    assert await Disk(tree).after(0, reusable_mib=16) == (10, 4)
    assert await Disk(tree).after(0, reusable_mib=15) == (0, 4)


@on_a_tree
async def test_full_disk_in_a_group_costs_no_history_without_growth(tree, _):
    async def followers():
        return {"https://other": 0}

    await with_history(tree)
    assert await Disk(tree, followers).after(0) == (10, 4)
