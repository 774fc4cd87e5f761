"""The measurement of history, against what deleting snapshots and evicting files then frees."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial
from unittest.mock import ANY

import pytest
from msgspec.structs import replace

from dfslib.errors import Evicted
from dfslib.model import FIRST_SNAPSHOT_INODE
from dfslib.namenode.history.snapshots import freeing, numbers, shadows, table
from dfslib.namenode.history.space import evicting, measuring
from dfslib.namenode.history.space.meter import Meter
from dfslib.transfer import block_source
from dfslib.tree import keeping, keys, records, unlink, versions
from dfslib.tree.transactions.engine import prefix_end
from tests.interleaving import chance
from tests.model.test_snapshots_model import World


def used_bytes(txn, live_only=False):
    """Return every (block, offset) that a file or a shadow uses."""
    pages = txn.scan(keys.CHUNKS, keys.chunks(FIRST_SNAPSHOT_INODE) if live_only else prefix_end(keys.CHUNKS))
    found = (extent for _, value in pages for extent in records.decode_page(value))
    return {(one.block, one.block_offset + at) for one in found for at in range(one.length)}


def sealed_files(txn):
    return [attr.ino for attr in records.scan_attrs(txn) if attr.is_sealed]


def shadowed_files(txn):
    return [one.parent for one in shadows.scan_all(txn)]


def unused_on_disks(txn):
    """Return the bytes on each datanode that garbage collection and compaction would free."""
    used, found = Counter(block for block, _ in used_bytes(txn)), Counter()
    for block, record in records.scan_blocks(txn):
        if 2 * record.live < record.size:
            found.update(dict.fromkeys(record.nodes, record.size - used[block]))
    return +found


async def delete(world, snapshots):
    for one in snapshots:
        await world.raw.transact(lambda txn, one=one: table.remove(txn, one.generation))
        del world.copies[one]
    await freeing.free_all(world.raw)


async def story(world):
    await world.parts.begin()
    meter = Meter(world.raw, lambda: 0.0, partial(asyncio.sleep, 0))
    weights = {
        world.create: 10, world.write: 25, world.cut: 10, world.change_names: 8, world.background: 15, world.take: 10,
        world.remove: 2, world.roll_back: 1,
    }  # fmt: skip
    for _ in range(4):
        for act in world.dice.choices(list(weights), list(weights.values()), k=60):
            await act()
        await world.take()
        await freeing.free_all(world.raw)
        sizes, before = await meter.sizes(), world.raw.read(used_bytes)
        assert meter.usage.held_bytes == len(before - world.raw.read(lambda txn: used_bytes(txn, live_only=True)))
        one = world.dice.choice(list(world.copies))
        await delete(world, [one])
        assert sizes[one.generation] == len(before - world.raw.read(used_bytes))
    automatic = list(world.copies)[world.dice.randrange(2) :]
    for one in automatic:
        await world.raw.transact(lambda txn, one=one: table.put(txn, replace(one, kind=table.Kind.AUTO)))
    await meter.sizes()
    before = world.raw.read(unused_on_disks)
    await evicting.evict_all(world.raw, [ino for one in meter.candidates() for ino in one.files], world.now_ns)
    predicted = meter.usage.gain.total
    assert predicted <= world.raw.read(unused_on_disks) - before
    await meter.sizes()
    assert not +meter.usage.gain.total


@pytest.mark.parametrize("number", [*range(3), *(pytest.param(one, marks=pytest.mark.slow) for one in range(3, 30))])
def test_the_measurement_predicts_what_is_freed(number, monkeypatch):
    world = World(chance())
    monkeypatch.setattr(block_source, "read_block", world.parts.read_block)
    monkeypatch.setattr(measuring, "_STEP", 3)
    asyncio.run(story(world))


class EvictingWorld(World):
    """Most snapshots are automatic. Only they may lose data, and only that of evicted files."""

    def __init__(self, dice):
        super().__init__(dice)
        self.evicted = set()

    async def change(self, fn):
        def keeping_versions(txn):
            outer = keeping.KEEPER.set(keeping.Keeper(txn, versions.Author(), self.now_ns, False, lambda _: True))
            try:
                return fn(txn)
            finally:
                keeping.KEEPER.reset(outer)

        return await super().change(keeping_versions)

    async def finish(self):
        """Evicting every file must leave nothing that only versions and automatic snapshots hold."""
        while await self.change(lambda txn: unlink.reap(txn, 99, self.now_ns) + unlink.free_orphans(txn, 99, ())):
            pass
        self.evicted.update(files := self.raw.read(sealed_files) + self.raw.read(shadowed_files))
        await evicting.evict_all(self.raw, files, self.now_ns)
        await freeing.free_all(self.raw)
        await self.verify()
        meter = Meter(self.raw, lambda: 0.0, partial(asyncio.sleep, 0))
        await meter.refresh()
        assert meter.usage.held == meter.usage.kept

    async def take(self):
        await super().take()
        if self.dice.random() < 0.7:
            await self.raw.transact(lambda txn: table.put(txn, replace(table.read_all(txn)[-1], kind=table.Kind.AUTO)))

    async def evict(self):
        ino = self.dice.choice([*self.raw.read(shadowed_files), *self.raw.read(sealed_files), self.file()])
        self.evicted.add(ino)
        if self.dice.random() < 0.3:  # it is interrupted
            await self.raw.transact(partial(evicting._evict_some, [ino], self.now_ns))
        else:
            await evicting.evict_all(self.raw, [ino], self.now_ns)

    def bytes_of(self, txn, attr):
        try:
            return super().bytes_of(txn, attr)
        except Evicted:
            slot, _, ino = numbers.split(attr.ino)
            assert ino in self.evicted
            assert table.find_in_slot(txn, slot).is_automatic
            assert table.find_in_slot(txn, slot).incomplete
            return ANY


async def evicting_story(world):
    await world.parts.begin()
    weights = {
        world.create: 8, world.write: 30, world.cut: 10, world.change_names: 8, world.change_attributes: 3,
        world.background: 15, world.take: 10, world.remove: 3, world.evict: 8, world.verify: 0.5,
    }  # fmt: skip
    for act in world.dice.choices(list(weights), list(weights.values()), k=200):
        await act()
    await world.verify()
    await world.finish()


@pytest.mark.slow
@pytest.mark.parametrize("number", range(20))
def test_eviction_takes_only_the_chosen_files_from_automatic_snapshots(number, monkeypatch):
    world = EvictingWorld(chance())
    monkeypatch.setattr(block_source, "read_block", world.parts.read_block)
    monkeypatch.setattr(evicting, "_EXTENTS_MAX", 2)
    monkeypatch.setattr(evicting, "_WRITES_MAX", 5)
    asyncio.run(evicting_story(world))
