"""The small files that come with a directory's entries."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from unittest.mock import patch

from dfslib.model import REPLICATION_MAX, ROOT, BlockId, BlockRef, Extent, FileType, NodeId
from dfslib.namenode.access.entries import Entries
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.steps import Steps
from dfslib.namenode.sessions.reading import Reading
from dfslib.namenode.sessions.session import Session
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import content, extents, records
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.transactions.engine import Txn
from dfslib.wire import session as wire
from tests.fixtures.memory_engine import MemoryEngine

BLOCKS = 64
NODES = tuple(NodeId(f"{number:032x}") for number in range(REPLICATION_MAX))


def listing(counts: Sequence[int]) -> wire.Entries:
    """Of files with so many extents each."""

    def fill(txn: Txn) -> None:
        make_root(txn, 1)
        for number in range(BLOCKS):
            extents.add_block(txn, BlockRef(BlockId(number + 1), 1, 0, NODES))
        for number, count in enumerate(counts):
            ino = create(txn, ROOT, b"%03d" % number, NewInode(type=FileType.FILE, mode=0o644), 1).ino
            content.write_content(txn, ino, 0, [Extent(2 * n, 1, BlockId(n % BLOCKS + 1)) for n in range(count)], 2)

    async def run() -> wire.Entries:
        engine = MemoryEngine(EXECUTOR)
        await engine.transact(fill)
        service, session, steps = Service(engine, lambda: 0, lambda: 0), Session("s", "mount", 0.0), Steps(engine)
        session.leases.may_read = True
        reading = Reading(service, Entries(engine, steps), steps, None)
        return reading.read_directory(session, wire.ReadDirectory(ROOT, b"", len(counts), files=True))

    return asyncio.run(run())


def test_no_more_files_come_than_fit_into_a_frame() -> None:
    answer = listing([BLOCKS] * 32)
    size_bytes = len(wire.encode(wire.Answer(1 << 63, answer)))
    assert size_bytes < wire.FRAME_MAX
    assert len(answer.entries) == 32
    assert {len(file.extents) for file in answer.files.values()} == {BLOCKS}


def test_files_of_many_extents_are_left_out_without_being_decoded() -> None:
    with patch.object(records, "decode_page", wraps=records.decode_page) as decode:
        answer = listing([0, 64, 65, 2000])
    assert [len(file.extents) for file in answer.files.values()] == [0, 64]
    assert sum(len(records.decode_page(*call.args)) for call in decode.call_args_list) < 300
