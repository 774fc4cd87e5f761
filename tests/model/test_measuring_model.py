"""The measurement of history, against what deleting the snapshots then frees."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from dfslib.model import FIRST_SNAPSHOT_INODE
from dfslib.namenode.history.snapshots import freeing, measuring, table
from dfslib.transfer import block_source
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import prefix_end
from tests.interleaving import chance
from tests.model.test_snapshots_model import World


def used_bytes(txn, live_only=False):
    """Return every (block, offset) that a file or a shadow uses."""
    pages = txn.scan(keys.CHUNKS, keys.chunks(FIRST_SNAPSHOT_INODE) if live_only else prefix_end(keys.CHUNKS))
    found = (extent for _, value in pages for extent in records.decode_page(value))
    return {(one.block, one.block_offset + at) for one in found for at in range(one.length)}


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
    meter = measuring.Meter(world.raw, lambda: 0.0)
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
    await delete(world, automatic)
    assert sum(meter.usage.gains.values(), Counter()) <= world.raw.read(unused_on_disks) - before


@pytest.mark.parametrize("number", [*range(3), *(pytest.param(one, marks=pytest.mark.slow) for one in range(3, 30))])
def test_the_measurement_predicts_what_is_freed(number, monkeypatch):
    world = World(chance())
    monkeypatch.setattr(block_source, "read_block", world.parts.read_block)
    monkeypatch.setattr(measuring, "_STEP", 3)
    asyncio.run(story(world))
