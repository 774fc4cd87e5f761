"""Which pieces at the end of a file are made one."""

from __future__ import annotations

import asyncio

import pytest

from dfslib.model import ROOT, SHORT_EXTENT_BYTES, BlockId, BlockRef, Extent, FileType, NodeId
from dfslib.namenode.blocks.tails import _worth_moving, tail_of
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import content, extents, keys
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.transactions.engine import Txn
from tests.fixtures.memory_engine import MemoryEngine


def merge(short: list[int]) -> tuple[list[int], int]:
    """The lengths of the short extents that a pass leaves, and how many bytes it moves."""
    chosen = _worth_moving(short)
    merged = sum(short[chosen])
    short[chosen] = [merged] if 0 < merged < SHORT_EXTENT_BYTES else []
    return short, merged


@pytest.mark.parametrize("line_bytes", [1, 100, 10_000])
@pytest.mark.parametrize("in_a_round", [1, 60])
def test_a_log_keeps_few_short_extents_and_its_bytes_move_a_few_times(line_bytes: int, in_a_round: int) -> None:
    short: list[int] = []
    """The last one first."""
    written = moved = 0
    for _ in range(20_000 // in_a_round):
        short[:0] = [line_bytes] * in_a_round
        written += line_bytes * in_a_round
        short, merged = merge(short)
        moved += merged
        assert len(short) < 40
    assert moved <= 6 * written


def test_a_backlog_is_worked_off() -> None:
    short = [10] * 20_000
    for _ in range(25):
        short, _ = merge(short)
    assert len(short) < 40


@pytest.mark.parametrize(
    ("lengths", "moved"),
    [([10] * 15, 0), ([10] * 16, 16), ([10] * 100 + [SHORT_EXTENT_BYTES], 0), ([10] * 300 + [SHORT_EXTENT_BYTES], 0)],
    ids=["too few", "enough", "not at the end", "a backlog"],
)
def test_pieces_are_merged_only_at_the_end_where_readers_expect_it(lengths: list[int], moved: int) -> None:
    def append_all(txn: Txn) -> int:
        make_root(txn, 1)
        ino = create(txn, ROOT, b"log", NewInode(type=FileType.FILE, mode=0o644), 1).ino
        for number, length in enumerate(lengths, 1):
            extents.add_block(txn, BlockRef(BlockId(number), length, 0, (NodeId("n"),)))
            content.write_content(txn, ino, None, [Extent(0, length, BlockId(number))], 2)
        return len(tail_of(txn, keys.chunk(ino, 0)))

    assert asyncio.run(MemoryEngine(EXECUTOR).transact(append_all)) == moved
