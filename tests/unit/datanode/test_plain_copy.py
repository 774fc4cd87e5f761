"""Copies of blocks for the kernel: the block's bytes, or an error, and nothing that stays."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from dfslib.datanode.store.block_store import BlockStore, Finding
from dfslib.datanode.store.block_writer import IncomingBlock, NewBlock
from dfslib.datanode.store.plain_copy import plain_copy
from dfslib.errors import InvalidArgument, NoSpace, Unavailable
from dfslib.model import BlockId
from dfslib.runtime.system import CLOCK, EXECUTOR, SystemDisk
from dfslib.transfer.block_file import BadBlock
from dfslib.wire.local import WholeBlock
from tests.unit.datanode.fake_cluster import block_path

DATA = random.Random(1).randbytes((1 << 20) + 5)
MORE = random.Random(2).randbytes(70_001)
WHOLE = WholeBlock(BlockId(7), len(DATA))
BEHIND = WholeBlock(BlockId(8), len(MORE))


class EmptyDisk(SystemDisk):
    """However full the one is that the test runs on."""

    BYTES = 1 << 30

    def space(self, file: Path | str | int) -> os.statvfs_result:
        return os.statvfs_result((1, 1, self.BYTES, self.BYTES, self.BYTES, *super().space(file)[5:]))


@pytest.fixture
def findings() -> list[Finding]:
    return []


@pytest.fixture
def store(tmp_path: Path, findings: list[Finding]) -> Iterator[BlockStore]:
    for name in ("blocks", "tmp", "quarantine"):
        (tmp_path / name).mkdir()
    store = BlockStore(
        tmp_path, 0, CLOCK.wall_ns, EmptyDisk(), EXECUTOR, on_finding=lambda _, finding: findings.append(finding)
    )
    for block, data in (WHOLE, DATA), (BEHIND, MORE):
        writer = IncomingBlock(store, NewBlock(block.block), len(data))
        writer.write([data])
        writer.finish()
    yield store
    store.close()


def is_wanted() -> bool:
    return True


def test_it_has_the_bytes_of_the_blocks_and_no_name(store: BlockStore) -> None:
    copy = plain_copy([WHOLE, BEHIND, WHOLE], store, is_wanted)
    try:
        assert os.pread(copy, 4 * len(DATA), 0) == DATA + MORE + DATA
        assert os.fstat(copy).st_nlink == 0
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.write(copy, b"x")
    finally:
        os.close(copy)


def test_a_bad_block_is_not_copied_but_told(store: BlockStore, findings: list[Finding], tmp_path: Path) -> None:
    with block_path(tmp_path, BEHIND.block).open("r+b") as file:
        file.seek(50_000)
        file.write(b"rotten")
    with pytest.raises(BadBlock):
        plain_copy([WHOLE, BEHIND], store, is_wanted)
    assert findings == [Finding.BAD]


def test_a_part_of_a_block_is_not_copied(store: BlockStore) -> None:
    with pytest.raises(InvalidArgument, match="70001 bytes, not 70000"):
        plain_copy([WHOLE, WholeBlock(BEHIND.block, 70_000)], store, is_wanted)


def test_nothing_is_copied_for_who_has_gone(store: BlockStore) -> None:
    answers = iter((True, False))
    with pytest.raises(Unavailable):
        plain_copy([WHOLE, BEHIND], store, lambda: next(answers))


def test_a_full_disk_is_for_blocks(store: BlockStore, tmp_path: Path) -> None:
    full = BlockStore(tmp_path, EmptyDisk.BYTES * 9 // 10, CLOCK.wall_ns, EmptyDisk(), EXECUTOR)
    with pytest.raises(NoSpace):
        plain_copy([WHOLE], full, is_wanted)
    full.close()
