"""Which datanode a reader is sent to is decided on the event loop: by the beginning of the file."""

from __future__ import annotations

import asyncio
import random
from contextlib import closing
from functools import partial
from pathlib import Path

from dfslib.model import ROOT, Attr, BlockId, Extent, FileType
from dfslib.namenode.api.http.files.redirect import choose_source, read_start
from dfslib.namenode.cluster.membership.registry import Datanode
from dfslib.tree import holders, keys, records
from dfslib.tree.content import replace_content
from dfslib.tree.create import NewInode, create
from dfslib.tree.deferred import add_deferred
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.inline_layouts import EXTENTS_MAX
from tests.unit.namenode.stores import NODES, make_store, open_store

EXTENTS = 2000


def scattered(txn: Txn) -> Attr:
    """A file of which both datanodes have all, but for the last byte: the second one alone has that."""
    attr = create(txn, ROOT, b"scattered", NewInode(type=FileType.FILE, mode=0o644), 1)
    both, last = BlockId(1), BlockId(2)
    for block, nodes in (both, NODES), (last, NODES[1:]):
        holders.put_block(txn, block, BlockRecord(EXTENTS, 7, 0, nodes))
        records.put_state(txn, keys.garbage(block))
    extents = [Extent(2 * at, 1, both if at < EXTENTS - 1 else last, at) for at in range(EXTENTS)]
    return replace_content(txn, attr.ino, 2 * EXTENTS, extents, 1)


def test_not_all_extents_of_a_scattered_file_are_looked_at(tmp_path: Path) -> None:
    make_store(tmp_path, 0)
    alive = [Datanode(node, "http://a/", "http://a/") for node in NODES]
    with closing(open_store(tmp_path)) as engine:
        attr = asyncio.run(engine.transact(scattered))
        start = engine.read(lambda txn: read_start(txn, attr))
    assert choose_source(start.blocks, alive, "", False, random.Random(0)).id == NODES[0]


def test_only_a_short_stored_and_current_layout_may_go_into_a_url(tmp_path: Path) -> None:
    stored, deferred = BlockId(1), BlockId(2)

    def prepare(txn: Txn) -> Attr:
        holders.put_block(txn, stored, BlockRecord(100, 7, 0, NODES))
        records.put_state(txn, keys.garbage(stored))
        add_deferred(txn, deferred, b"x")
        return create(txn, ROOT, b"file", NewInode(type=FileType.FILE, mode=0o644), 1)

    make_store(tmp_path, 0)
    with closing(open_store(tmp_path)) as engine:
        ino = asyncio.run(engine.transact(prepare)).ino

        def write(extents: list[Extent]) -> Attr:
            return asyncio.run(engine.transact(lambda txn: replace_content(txn, ino, 100, extents, 1)))

        def inline(attr: Attr) -> list[Extent] | None:
            return engine.read(partial(read_start, attr=attr)).extents

        many = [Extent(2 * at, 1, stored, at) for at in range(EXTENTS_MAX + 1)]
        assert inline(write(many)) is None
        earlier = write(many[:-1])
        assert inline(earlier) == many[:-1]
        write(many[:1])
        assert inline(earlier) is None
        assert inline(write([many[0], Extent(50, 1, deferred)])) is None
