"""Overwritten files cost the same to write, and return to few extents and little unused space when they are at rest."""

from __future__ import annotations

import asyncio
from random import Random
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dfslib.migrations import format_8
from dfslib.model import BLOCK_SIZE, FILE_SIZE_MAX, ROOT, Extent, FileType
from dfslib.namenode.blocks import fragments
from dfslib.transfer import block_source
from dfslib.tree import content, extents, records
from dfslib.tree.create import NewInode, create
from dfslib.tree.fsck.check import check
from tests.fixtures.long_pages import join_pages
from tests.interleaving import chance
from tests.model.namenode_parts import COPIES, Parts

PAGE = 4096
MIB = 1 << 20
AT_REST_NS = 100 * 10**9
"""The clock of `Parts` stays near 0, so a file that changed at this time counts as being at rest."""


class Files:
    """Files on fake datanodes, and what they should contain."""

    def __init__(self):
        self.random = Random(1)
        self.parts = Parts(self.random)
        self.read, self.run = self.parts.engine.read, self.parts.engine.transact
        self.expected = {}
        self.start = 0
        """The offset in each file at which its expected bytes begin."""

    async def create(self, size=0):
        name, new = b"%d" % len(self.expected), NewInode(type=FileType.FILE, mode=0o644)
        ino = (await self.run(lambda txn: create(txn, ROOT, name, new, 1))).ino
        self.expected[ino] = bytearray(size)
        if size:
            await self.write(ino, [0], size)
        return ino

    async def write(self, ino, offsets, length=PAGE):
        """Write one block that has a piece for each offset. Return the bytes of metadata written."""
        data = self.random.randbytes(len(offsets) * length)
        ref = await self.parts.writer.write(data, [], COPIES)
        pieces = [Extent(offset, length, ref.block, at * length) for at, offset in enumerate(offsets)]
        for piece in pieces:
            self.expected[ino][piece.offset : piece.end] = data[piece.block_offset : piece.block_offset + length]

        def commit(txn):
            extents.add_block(txn, ref)
            content.write_content(txn, ino, self.start, pieces, AT_REST_NS)
            return sum(len(key) + len(value or b"") for key, value in txn.writes.items())

        written = await self.run(commit)
        self.parts.writer.release(ref.block, ref.nodes, used=True)
        return written

    async def scatter(self, ino, count):
        await self.write(ino, self.random.sample(range(0, len(self.expected[ino]), PAGE), count))

    async def clone(self, source):
        ino = await self.create()
        await self.run(lambda txn: content.share_content(txn, source, ino, AT_REST_NS))
        self.expected[ino] = self.expected[source].copy()
        return ino

    def extents(self, ino):
        return self.read(lambda txn: content.read_extents(txn, ino))

    def stored_bytes(self):
        return self.read(lambda txn: sum(record.size for _, record in records.scan_blocks(txn) if record.live))

    def set_free_space(self, free_bytes):
        for node in self.parts.registry.all():
            node.free, node.taken = free_bytes, 0

    async def run_jobs(self, rounds=12):
        for _ in range(rounds):
            await self.parts.compaction.defragment()
            await self.parts.compaction.run_once()

    async def settle(self, rounds=12):
        """Run the background jobs. Check that the queue is then empty and that no file has changed."""
        before = self.read(lambda txn: list(records.scan_attrs(txn)))
        await self.run_jobs(rounds)
        assert self.read(lambda txn: [*records.scan_fragmented(txn), *check(txn)]) == []
        assert self.read(lambda txn: list(records.scan_attrs(txn))) == before
        blocks = {block: data for node in self.parts.nodes.values() for block, data in node.blocks.items()}
        for ino, expected in self.expected.items():
            found = bytearray(len(expected))
            for one in self.extents(ino):
                at = one.offset - self.start
                found[at : at + one.length] = blocks[one.block][one.block_offset : one.block_offset + one.length]
            assert found == expected


def with_files(story):
    def test():
        async def run():
            await files.parts.begin()
            await story(files)

        files = Files()
        with pytest.MonkeyPatch.context() as patching:
            patching.setattr(block_source, "read_block", files.parts.read_block)
            patching.setattr(fragments, "_WINDOW_BYTES", 2 * MIB)
            asyncio.run(run())

    return test


@with_files
async def test_a_write_to_a_fragmented_file_writes_little_metadata(files):
    ino = await files.create(MIB)
    await files.write(ino, range(0, MIB, 64), 1)
    assert max([await files.write(ino, [offset], 1) for offset in range(5, MIB, 50_000)]) < 5000


@with_files
async def test_scattered_writes_are_merged_at_rest(files):
    ino = await files.create(5 * MIB)
    for _ in range(5):
        await files.scatter(ino, 100)
    await files.settle()
    assert (len(files.extents(ino)), files.stored_bytes()) == (3, 5 * MIB)


@with_files
async def test_compaction_does_not_move_what_defragmentation_is_about_to(files):
    ino = await files.create(2 * MIB)
    await files.scatter(ino, 480)
    before = files.extents(ino)
    await files.parts.compaction.run_once()
    assert files.extents(ino) == before


@with_files
async def test_a_few_large_overwrites_give_their_space_back(files):
    ino = await files.create(6 * MIB)
    await files.write(ino, [MIB, 4 * MIB + 5], MIB)
    await files.settle()
    assert files.stored_bytes() <= 1.2 * 6 * MIB


@with_files
async def test_a_few_small_overwrites_move_nothing(files):
    ino = await files.create(6 * MIB)
    await files.scatter(ino, 10)
    before = files.extents(ino)
    await files.settle()
    assert files.extents(ino) == before


@with_files
async def test_extents_between_holes_stay_and_leave_the_queue(files):
    ino = await files.create()
    files.expected[ino] = bytearray(4000)
    await files.write(ino, range(1, 4000, 2), 1)
    before = files.extents(ino)
    await files.settle()
    assert files.extents(ino) == before


@with_files
async def test_more_extents_than_one_window_takes_are_merged(files):
    ino = await files.create(20_000)
    await files.write(ino, range(0, 20_000, 2), 1)
    await files.settle()
    assert len(files.extents(ino)) <= 3


@with_files
async def test_a_file_of_an_older_format_is_merged_after_the_migration(files):
    ino = await files.create(2 * MIB)
    await files.scatter(ino, 200)
    await files.run(lambda txn: join_pages(txn, ino))
    await files.run(format_8.STEP.apply)
    await files.settle()
    assert len(files.extents(ino)) == 1


@with_files
async def test_clones_of_a_fragmented_file_are_merged_together(files):
    ino = await files.create(4 * MIB)
    await files.scatter(ino, 400)
    clone = await files.clone(ino)
    await files.settle()
    assert files.extents(ino) == files.extents(clone)
    assert (len(files.extents(ino)), files.stored_bytes()) == (2, 4 * MIB)


@with_files
async def test_an_overwritten_clone_keeps_sharing_its_image(files):
    clone = await files.clone(await files.create(4 * MIB))
    await files.scatter(clone, 200)
    await files.settle()
    assert files.stored_bytes() == 4 * MIB + 200 * PAGE


@with_files
async def test_a_busy_file_is_rewritten_only_after_a_pause_and_slowly(files):
    ino = await files.create(32 * MIB)
    await files.scatter(ino, 3000)
    await files.run(lambda txn: records.put_attr(txn, replace(records.get_attr(txn, ino), version=1)))
    before = len(files.extents(ino))
    for _ in range(fragments.BUSY.pause_rounds):
        await files.parts.compaction.defragment()
    assert len(files.extents(ino)) == before
    await files.parts.compaction.merge_tails()
    assert len(files.extents(ino)) == before
    await files.parts.compaction.defragment()
    assert before / 3 < len(files.extents(ino)) < before


@with_files
async def test_defragmentation_leaves_the_last_free_space_to_writers(files):
    ino = await files.create(4 * MIB)
    await files.scatter(ino, 200)
    files.set_free_space(100 * MIB)
    before = files.extents(ino)
    await files.run_jobs()
    assert files.extents(ino) == before
    files.set_free_space(1 << 40)
    await files.settle(rounds=40)
    assert len(files.extents(ino)) == 2


@with_files
async def test_sparse_blocks_are_compacted_while_defragmentation_waits_for_space(files):
    ino = await files.create(4 * MIB)
    await files.scatter(ino, 700)
    files.set_free_space(100 * MIB)
    await files.run_jobs()
    assert files.stored_bytes() == 4 * MIB


@with_files
async def test_defragmentation_waits_for_an_absent_holder_until_it_is_dead(files):
    ino = await files.create(2 * MIB)
    await files.scatter(ino, 200)
    absent = files.parts.registry.get("n3")
    absent.lost = True
    await files.run_jobs()
    assert files.read(lambda txn: {len(block.nodes) for _, block in records.scan_blocks(txn) if block.live}) == {3}
    absent.dead = True
    await files.settle(rounds=40)
    assert len(files.extents(ino)) == 1


@with_files
async def test_an_unreadable_file_is_retried_rarely_and_does_not_stop_others(files):
    unreadable = await files.create(2 * MIB)
    await files.scatter(unreadable, 200)
    for node in files.parts.nodes.values():
        node.blocks.clear()
    with patch.object(block_source, "read_block", wraps=files.parts.read_block) as read_block:
        await files.run_jobs(200)
    assert 2 < read_block.call_count < 30
    other = await files.create(2 * MIB)
    await files.scatter(other, 200)
    await files.run_jobs(40)
    assert len(files.extents(other)) == 1


async def change_at_random(files):
    """Write, punch, copy, clone or truncate one of the files."""
    random, expected, start = files.random, files.expected, files.start
    ino, other = random.choice(list(expected)), random.choice(list(expected))
    offset, to = (random.randrange(60_000) for _ in range(2))
    end = min(offset + random.randrange(30_000), 1 << 16, len(expected[ino]))
    kind = random.choice(["write"] * 5 + ["punch", "copy", "clone", "truncate", "older format"])
    if kind == "write":
        length = random.choice([1, 64, 300])
        offsets = random.sample(range(0, 1 << 16, length)[:-1], random.randrange(1, 100))
        expected[ino] = expected[ino].ljust(max(offsets) + length, b"\0")
        await files.write(ino, offsets, length)
    elif kind == "punch" and offset < end:
        await files.run(lambda txn: content.punch(txn, ino, start + offset, start + end, AT_REST_NS))
        expected[ino][offset:end] = bytes(end - offset)
    elif kind == "copy" and offset < end and ino != other:
        to = random.choice([offset, to])
        source = content.Range(ino, start + offset, start + end)
        await files.run(lambda txn: content.copy_range(txn, source, other, start + to, AT_REST_NS))
        expected[other] = expected[other].ljust(to, b"\0")
        expected[other][to : to + end - offset] = expected[ino][offset:end]
    elif kind == "clone" and len(expected) < 4:
        await files.clone(ino)
    elif kind == "truncate":
        await files.run(lambda txn: content.truncate(txn, ino, start + offset, AT_REST_NS))
        expected[ino] = expected[ino][:offset].ljust(offset, b"\0")
    elif kind == "older format":
        await files.run(lambda txn: join_pages(txn, ino))


@with_files
async def test_random_changes_during_defragmentation_are_kept_and_it_ends(files):
    files.random.seed(chance().random())
    files.start = files.random.choice([0, BLOCK_SIZE - 30_000, FILE_SIZE_MAX - 100_000])
    ino = await files.create()
    await files.run(lambda txn: content.truncate(txn, ino, files.start, AT_REST_NS))
    files.expected[ino] = bytearray(1 << 16)
    await files.write(ino, [0], 1 << 16)
    with (
        patch.multiple(fragments, _WINDOW_EXTENTS=150, _SAVED_MIN=4, _WASTEFUL_MIN_BYTES=500, PIECES_MAX=20),
        patch.multiple(extents, _PAGE_EXTENTS=8, _LARGE_BLOCK_BYTES=1000),
    ):
        for _ in range(10):
            jobs = asyncio.create_task(files.run_jobs(1))
            for _ in range(3):
                await change_at_random(files)
            await jobs
        await files.settle(rounds=100)
