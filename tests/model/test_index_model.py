"""The indexes of blocks against a look at all blocks, whatever is done to files, copies and datanodes, and by which
release."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import TypeVar

import pytest
from msgspec.structs import replace

from dfslib.model import REPLICATION_ALL, ROOT, BlockId, BlockRef, Extent, FileType, InodeId, NodeId
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.blocks.reconcile import Page, reconcile
from dfslib.namenode.blocks.repair.survey import Survey
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import EXECUTOR, SYSTEM
from dfslib.tree import content, extents, holders, keys, records
from dfslib.tree.copies import lacking, wanted_copies
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.records import NodeRecord
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn, prefix_end
from dfslib.tree.unlink import unlink
from dfslib.tree.xattr import set_xattr
from tests.fixtures.blocks import block_context
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import chance

T = TypeVar("T")
NODES = [NodeId(letter * 32) for letter in "abcd"]
SIZE = 100


class Store:
    """Files of a few blocks on four datanodes, changed at random."""

    def __init__(self, engine: MetadataEngine, random: Random, replication: int) -> None:
        self.engine = engine
        self.random = random
        self.replication = replication
        self.ids = itertools.count(1)
        self.files: list[bytes] = []
        self.start()

    def start(self, monotonic=lambda: 0.0) -> None:
        """Replace the survey, as a restart of the namenode does."""
        context = block_context(self.engine, monotonic=monotonic, replication=self.replication)
        repair = Repair(context)
        self.survey, self.scanner = Survey(context, repair), repair.scanner

    async def begin(self) -> None:
        await self.engine.transact(lambda txn: make_root(txn, 1))
        await self.engine.transact(lambda txn: records.put_node(txn, self.node(NODES[0])))
        await self.survey.run_once()

    @staticmethod
    def node(node: NodeId, *, drained: bool = False) -> NodeRecord:
        return NodeRecord(node, "", "", 1, 0, 0, 0, drained)

    def ino(self, txn: ReadTxn, name: bytes) -> InodeId:
        dentry = records.get_dentry(txn, ROOT, name)
        assert dentry is not None
        return dentry.ino

    def some(self) -> tuple[NodeId, ...]:
        return tuple(self.random.sample(NODES, self.random.randint(0, 4)))

    def write(self, txn: Txn) -> None:
        new = NewInode(type=FileType.FILE, mode=0o644, replication=self.random.choice([None, 1, 3, REPLICATION_ALL]))
        name, block = b"%d" % next(self.ids), BlockId(next(self.ids))
        ino = create(txn, ROOT, name, new, 1).ino
        extents.add_block(txn, BlockRef(block, SIZE, 0, self.some()))
        content.replace_content(txn, ino, SIZE, [Extent(0, SIZE, block)], 1)
        self.files.append(name)

    def share(self, txn: Txn) -> None:
        if len(self.files) > 1:
            source, target = self.random.sample(self.files, 2)
            content.share_content(txn, self.ino(txn, source), self.ino(txn, target), 1)

    def remove(self, txn: Txn) -> None:
        if self.files:
            unlink(txn, ROOT, self.files.pop(self.random.randrange(len(self.files))), 1)

    def ask_for_copies(self, txn: Txn) -> None:
        if self.files:
            value = self.random.choice([b"1", b"2", b"4", b"all"])
            set_xattr(txn, self.ino(txn, self.random.choice(self.files)), b"user.dfs.replication", value, 1)

    def report(self, txn: Txn) -> None:
        known = [block for block, _ in records.scan_blocks(txn)]
        held = sorted(self.random.sample(known, self.random.randint(0, len(known))))
        node, page = self.random.choice(NODES), Page(0, held, True, 0.0)
        reconcile(txn, node, page, InFlight(lambda: 0.0), is_indexed=self.scanner.is_indexed)
        if self.scanner.is_indexed:
            assert list(holders.scan_held(txn, node)) == held

    def collect(self, txn: Txn) -> None:
        for number, _ in list(records.scan_state(txn, keys.GARBAGE)):
            holders.delete_block(txn, BlockId(number), records.used_block(txn, BlockId(number)))

    def settle(self, txn: Txn) -> None:
        """As repair does where a block has all copies that its files ask for."""
        index = records.get_index(txn)
        assert index is not None
        for key, _ in list(txn.scan(keys.UNSETTLED, prefix_end(keys.UNSETTLED))):
            block = keys.last_number(key)
            record = records.used_block(txn, block)
            if not lacking(record.nodes, wanted_copies(txn, block, index.replication), index.nodes):
                holders.settled(txn, block, record)

    def join(self, txn: Txn) -> None:
        records.put_node(txn, self.node(self.random.choice(NODES)))

    def drain(self, txn: Txn) -> None:
        holders.drain_node(txn, self.node(self.random.choice(NODES), drained=self.random.random() < 0.7))

    def forget(self, txn: Txn) -> None:
        holders.delete_node(txn, self.random.choice(NODES))

    def change(self) -> Callable[[Txn], None]:
        often = [self.write, self.write, self.share, self.remove, self.ask_for_copies, self.report, self.settle]
        return self.random.choice([*often, *often, self.collect, self.join, self.drain, self.forget])

    def require_sound(self) -> None:
        assert self.engine.read(lambda txn: list(check(txn))) == []


@pytest.mark.parametrize("replication", [2, REPLICATION_ALL])
def test_whatever_is_done_the_indexes_say_what_the_blocks_say(replication: int) -> None:
    async def run() -> None:
        for _ in range(15):
            store = Store(MemoryEngine(EXECUTOR), random, replication)
            await store.begin()
            for _ in range(60):
                await store.engine.transact(store.change())
                if random.random() < 0.3:
                    await store.survey.run_once()
                store.require_sound()
            await store.survey.run_once()
            assert store.engine.read(records.get_index) == store.engine.read(holders.find_index)
            store.require_sound()

    random = chance()
    asyncio.run(run())


def test_what_a_release_without_the_indexes_has_written_is_found(tmp_path: Path) -> None:
    """It goes on with the store of this one, which is given back to it, and this one takes it over again."""

    def as_before(store: Store, txn: Txn) -> None:
        for block, record in list(records.scan_blocks(txn)):
            nodes = store.some()
            txn.put(keys.block(block), records.encode(replace(record, nodes=nodes)))

    async def run(turn: int) -> None:
        engine = LmdbEngine(tmp_path, SYSTEM)
        store = Store(engine, random, 2)
        store.ids = itertools.count(1000 * turn + 1)
        if not turn:
            await store.begin()
        elif turn % 2:
            await engine.transact(lambda txn: as_before(store, txn))
            assert engine.read(holders.find_index) is None
            store.require_sound()  # such a store is no damaged one
        else:
            await store.survey.run_once()
        for _ in range(20 if turn % 2 == 0 else 0):
            await engine.transact(random.choice([store.write, store.report, store.settle]))
            assert store.scanner.is_indexed
            store.require_sound()
        engine.close()

    random = chance()
    for turn in range(7):
        asyncio.run(run(turn))


def test_a_survey_goes_on_where_it_was(tmp_path: Path) -> None:
    """Of a process that ended; and what changes meanwhile is right at its end."""

    def drop_index(txn: Txn) -> None:
        for key, _ in list(txn.scan(keys.HOLDINGS, prefix_end(keys.HOLDINGS))):
            txn.delete(key)

    async def run() -> None:
        store = Store(MemoryEngine(EXECUTOR), chance(), 2)
        await store.engine.transact(lambda txn: make_root(txn, 1))
        for _ in range(50):
            await store.engine.transact(store.write)
        await store.engine.transact(drop_index)
        time_s = itertools.count()
        store.start(lambda: float(next(time_s)))
        looking = asyncio.create_task(store.survey.run_once())
        for _ in range(20):
            await asyncio.sleep(0)
        index = store.engine.read(records.get_index)
        looking.cancel()
        assert not store.scanner.is_indexed
        store.start()
        assert index is not None and index.after and index.after[:1] == keys.BLOCKS
        for _ in range(20):
            await store.engine.transact(random.choice([store.write, store.report, store.remove, store.collect]))
        await store.survey.run_once()
        assert store.scanner.is_indexed
        store.require_sound()

    random = chance()
    asyncio.run(run())
