"""Many short ranges of blocks at once."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.block_writer import NewBlock, write_batch
from dfslib.datanode.web.reads import read_together
from dfslib.model import BlockId
from dfslib.runtime.system import CLOCK, DISK, EXECUTOR
from dfslib.transfer.block_file import SLICE_BYTES
from dfslib.wire.reads import BlockRange
from tests.unit.datanode.fake_cluster import block_path

DATA = random.Random(1).randbytes(300 * SLICE_BYTES + 5)


@pytest.fixture
def store(volume_root: Path) -> Iterator[BlockStore]:
    store = BlockStore(volume_root, 0, CLOCK.wall_ns, DISK, EXECUTOR)
    write_batch(store, [(NewBlock(BlockId(block)), DATA) for block in (1, 2)])
    yield store
    store.close()


def test_ranges_in_any_order(store: BlockStore, seed: int) -> None:
    dice = random.Random(seed)
    wanted = []
    for _ in range(300):
        start = dice.randrange(len(DATA))
        end = dice.randint(start + 1, min(len(DATA), start + 5 * SLICE_BYTES))
        wanted.append(BlockRange(BlockId(dice.choice((1, 2))), start, end))
    assert read_together(store, wanted) == [DATA[one.start : one.end] for one in wanted]


def test_what_cannot_be_had_is_left_out(store: BlockStore) -> None:
    first = BlockRange(BlockId(1), 0, 10)
    gone = BlockRange(BlockId(3), 0, 10)
    too_long = BlockRange(BlockId(2), len(DATA) - 1, len(DATA) + 1)
    assert read_together(store, [gone, first, too_long]) == [None, DATA[:10], None]


def test_a_bad_place_is_for_him_to_find_who_asks_for_it(store: BlockStore, volume_root: Path) -> None:
    with block_path(volume_root, 1).open("r+b") as file:
        file.seek(SLICE_BYTES)
        file.write(bytes([DATA[SLICE_BYTES] ^ 1]))
    ranges = [BlockRange(BlockId(1), start, start + 10) for start in (0, 2 * SLICE_BYTES)]
    assert read_together(store, ranges) == [None, None], "both are read with what is between them"
    assert [read_together(store, [one]) for one in ranges] == [[DATA[one.start : one.end]] for one in ranges]
