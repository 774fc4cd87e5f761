"""Deferred writes against plain byte arrays: whatever happens before, while and after they are moved to datanodes,
the files read as if there were no such thing, and the store's invariants hold."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Iterator, Sequence
from random import Random
from typing import NamedTuple
from unittest.mock import Mock

import pytest
from crc32c import crc32c
from hypothesis import given, settings
from hypothesis import strategies as st

from dfslib.errors import NoSpace, NotEnoughDatanodes
from dfslib.model import ROOT, BlockId, BlockRef, Extent, FileType, InodeId, NodeId, Origin
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.blocks.moving import Mover
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import content, extents, holders, keys, records
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.deferred import add_deferred, find_deferred, scan_deferred
from dfslib.tree.fsck.check import check
from dfslib.tree.transactions.engine import ReadTxn, Txn
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import chance, memory_engine, run

FILES = 3
SPACE = 200


class Write(NamedTuple):
    """`offset` None: at the end of the file. Without `deferred`: to datanodes at once."""

    file: int
    offset: int | None
    data: bytes
    deferred: bool = True


class Truncate(NamedTuple):
    file: int
    size: int


class Punch(NamedTuple):
    file: int
    start: int
    length: int


class Copy(NamedTuple):
    file: int
    target: int


Change = Write | Truncate | Punch | Copy


class Move(NamedTuple):
    """To datanodes, while others make these changes."""

    meanwhile: list[Change]


class Settle(NamedTuple):
    file: int


class LoseDatanodes(NamedTuple):
    """They are away when deferred writes are to be moved."""


Step = Change | Move | Settle | LoseDatanodes

file = st.integers(0, FILES - 1)
offset = st.integers(0, SPACE)
data = st.binary(min_size=1, max_size=40)
CHANGE: st.SearchStrategy[Change] = st.one_of(
    st.builds(Write, file, offset, data),
    st.builds(Write, file, offset, data, st.just(False)),
    st.builds(Write, file, st.none(), data),
    st.builds(Truncate, file, offset),
    st.builds(Punch, file, offset, st.integers(0, 60)),
    st.builds(Copy, file, file),
)
STEP: st.SearchStrategy[Step] = st.one_of(
    CHANGE,
    CHANGE,
    st.builds(Move, st.lists(CHANGE, max_size=3)),
    st.builds(Settle, file),
    st.builds(LoseDatanodes),
)


class Datanodes:
    """In the place of BlockWriter: what is written can be read back, and others change files meanwhile."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self.blocks: dict[BlockId, bytes] = {}
        self.meanwhile: list[Change] = []
        self.away = False
        self.has_datanodes = True
        self.capacity_bytes = 1 << 40

    def copies(self, replication: int) -> int:
        return 2

    def check_space(self, copies: int, size: int = 0) -> None:
        if self.away:
            raise NotEnoughDatanodes("0 datanodes are alive")
        if sum(map(len, self.blocks.values())) + size > self.capacity_bytes:
            raise NoSpace(f"{size} bytes do not fit")

    async def wait_for_datanodes(self, copies: int, size: int = 0) -> None: ...

    async def write(self, data: bytes, origins: Sequence[Origin], copies: int) -> BlockRef:
        self.check_space(copies)
        assert sum(origin.length for origin in origins) == len(data)
        ref = self.store(data)
        meanwhile, self.meanwhile = self.meanwhile, []
        for change in meanwhile:
            await self._tree.change(change)
        return ref

    def store(self, data: bytes) -> BlockRef:
        block = next(self._tree.numbers)
        self.blocks[block] = data
        return BlockRef(block, len(data), crc32c(data), (NodeId("a"), NodeId("b")))

    def release(self, block: BlockId, nodes: Sequence[NodeId], *, used: bool) -> None:
        assert used


class Tree:
    def __init__(self, engine: MemoryEngine | None = None) -> None:
        self.engine = engine or memory_engine()
        self.numbers = map(BlockId, itertools.count(1))
        self.datanodes = Datanodes(self)
        mover = Mover(self.engine, self.datanodes)
        self.deferral = Deferral(self.engine, self.datanodes, mover, self.numbers.__next__)
        self.inodes: list[InodeId] = []
        self.model = [bytearray() for _ in range(FILES)]
        self.now = 1

    async def begin(self) -> None:
        def fill(txn: Txn) -> None:
            make_root(txn, 1)
            for number in range(FILES):
                new = NewInode(type=FileType.FILE, mode=0o644)
                self.inodes.append(create(txn, ROOT, b"%d" % number, new, 1).ino)

        await self.engine.transact(fill)

    async def change(self, change: Change) -> None:
        self.now += 1
        match change:
            case Write():
                await self._write(change)
            case _:
                await self.engine.transact(lambda txn: self._apply(txn, change))

    async def _write(self, write: Write) -> None:
        ino, data = self.inodes[write.file], write.data
        admission = None
        if write.deferred and not self.datanodes.away:
            admission = self.deferral.admit(ino, len(data), 2)
        ref = None if admission is not None else self.datanodes.store(data)
        block = next(self.numbers) if ref is None else ref.block

        def commit(txn: Txn) -> None:
            if ref is None:
                add_deferred(txn, block, data)
            else:
                extents.add_block(txn, ref)
            model = self.model[write.file]
            at = len(model) if write.offset is None else write.offset
            content.write_content(txn, ino, at, [Extent(0, len(data), block)], self.now)
            model.extend(bytes(max(0, at - len(model))))
            model[at : at + len(data)] = data

        with admission or contextlib.nullcontext():
            await self.engine.transact(commit)

    def _apply(self, txn: Txn, change: Truncate | Punch | Copy) -> None:
        ino, model = self.inodes[change.file], self.model[change.file]
        match change:
            case Truncate(_, size):
                content.truncate(txn, ino, size, self.now)
                model[:] = model[:size] + bytes(max(0, size - len(model)))
            case Punch(_, start, length):
                content.punch(txn, ino, start, start + length, self.now)
                end = min(start + length, len(model))
                if start < end:
                    model[start:end] = bytes(end - start)
            case Copy(source, target):
                if target != source:
                    content.share_content(txn, ino, self.inodes[target], self.now)
                    self.model[target][:] = model

    def extents(self, ino: InodeId) -> list[Extent]:
        return self.engine.read(lambda txn: content.read_extents(txn, ino))

    def deferred_blocks(self, ino: InodeId) -> list[BlockId]:
        deferred = self.engine.read(lambda txn: dict(scan_deferred(txn)))
        return [extent.block for extent in self.extents(ino) if extent.block in deferred]

    def audit(self) -> None:
        def look(txn: ReadTxn) -> None:
            assert list(check(txn)) == []
            for ino, model in zip(self.inodes, self.model, strict=True):
                assert records.get_attr(txn, ino).size == len(model)
                found = bytearray(len(model))
                for extent in content.read_extents(txn, ino):
                    bytes_ = find_deferred(txn, extent.block) or self.datanodes.blocks[extent.block]
                    found[extent.offset : extent.end] = bytes_[extent.block_offset :][: extent.length]
                assert found == model

        self.engine.read(look)


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(st.lists(STEP, max_size=15))
def test_files_read_as_if_nothing_were_deferred(steps: list[Step]) -> None:
    async def whole() -> None:
        tree = Tree()
        await tree.begin()
        for step in steps:
            tree.datanodes.away = isinstance(step, LoseDatanodes)
            match step:
                case Move(meanwhile):
                    tree.datanodes.meanwhile = list(meanwhile)
                    await tree.deferral.run_once()
                    tree.datanodes.meanwhile = []
                case Settle(number):
                    async with tree.deferral.flushed(tree.inodes[number]):
                        assert not tree.deferred_blocks(tree.inodes[number])
                        assert tree.deferral.admit(tree.inodes[number], 1, 2) is None
                case LoseDatanodes():
                    await tree.deferral.run_once()
                case _:
                    await tree.change(step)
            tree.audit()
        tree.datanodes.away = False
        await tree.deferral.run_once()
        tree.audit()
        assert tree.engine.read(lambda txn: list(scan_deferred(txn))) == []

    run(whole())


def test_bytes_that_follow_one_another_become_one_extent() -> None:
    async def whole() -> None:
        tree = Tree()
        await tree.begin()
        for turn in range(20):
            await tree.change(Write(turn % FILES, None, b"%02d" % turn))
        await tree.deferral.run_once()
        tree.audit()
        for ino in tree.inodes:
            assert len(tree.extents(ino)) == 1

    run(whole())


def test_a_move_writes_the_new_block_once_and_deletes_only_what_is_there(monkeypatch: pytest.MonkeyPatch) -> None:
    async def whole() -> None:
        tree = Tree()
        await tree.begin()
        for turn in range(20):
            await tree.change(Write(turn % FILES, None, b"%02d" % turn))
        changed = Mock(wraps=holders.change_block)
        monkeypatch.setattr(holders, "change_block", changed)
        deleted: set[bytes] = set()
        tree.engine.watch(
            lambda each: deleted.update(key for _, writes in each for key in writes if writes[key] is None)
        )
        before = tree.engine.read(lambda txn: dict(txn.scan(b"", b"\xff")))
        await tree.deferral.run_once()
        tree.audit()
        (new,) = tree.datanodes.blocks
        assert [call.args[1] for call in changed.call_args_list] == [new, new]  # entered, and then used
        assert deleted - before.keys() == {keys.garbage(new)}

    run(whole())


REFERENCES = st.sets(st.tuples(st.integers(1, 12), st.integers(1, 4), st.integers(0, 2)), max_size=80)


@given(REFERENCES, st.sets(st.integers(0, 13).map(BlockId)))
def test_references_of_several_blocks_are_those_of_each(there: set[tuple[int, int, int]], asked: set[BlockId]) -> None:
    def find(txn: Txn) -> set[tuple[InodeId, int]]:
        for block, ino, chunk in there:
            txn.put(keys.reference(BlockId(block), InodeId(ino), chunk + 3 * block), b"")
        return records.find_references(txn, asked)

    found = asyncio.run(memory_engine().transact(find))
    assert found == {(ino, chunk + 3 * block) for block, ino, chunk in there if block in asked}


def test_neighbours_take_one_scan_and_many_references_of_others_are_passed_over() -> None:
    def count(txn: Txn) -> None:
        for block in range(1, 100):
            for ino in range(1000 if block == 50 else 1):
                txn.put(keys.reference(BlockId(block), InodeId(ino), block), b"")
        scans: list[list[bytes]] = []

        def scan(start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
            scans.append([])
            for key, value in txn.scan(start, end):
                scans[-1].append(key)
                yield key, value

        asked = [BlockId(block) for block in range(1, 100) if block != 50]
        assert len(records.find_references(Mock(scan=scan), asked)) == len(asked)
        assert len(scans) == 2
        assert sum(map(len, scans)) < len(asked) + 10

    asyncio.run(memory_engine().transact(count))


def test_what_is_deferred_has_a_bound() -> None:
    async def whole() -> None:
        tree = Tree()
        await tree.begin()
        await tree.deferral.run_once()
        admitted = 0
        while tree.deferral.admit(tree.inodes[0], 64 << 10, 2) is not None:
            admitted += 64 << 10
        assert admitted == 64 << 20
        assert tree.deferral.admit(tree.inodes[0], (64 << 10) + 1, 2) is None

    run(whole())


@pytest.mark.parametrize("when", ["while they are moved", "before they are counted", "afterwards"])
def test_bytes_that_datanodes_have_taken_count_once_against_their_room(when: str) -> None:
    async def whole() -> None:
        tree = Tree()
        await tree.begin()
        await tree.deferral.run_once()
        tree.datanodes.capacity_bytes = 100
        await tree.change(Write(0, None, b"a" * 60))
        rest = Write(1, None, b"b" * 40)
        if when == "while they are moved":
            tree.datanodes.meanwhile = [rest]
            await tree.deferral.run_once()
        elif when == "before they are counted":
            async with tree.deferral.flushed(tree.inodes[0]):
                await tree.change(rest)
        else:
            await tree.deferral.run_once()
            await tree.change(rest)
        tree.audit()
        assert tree.model[1] == rest.data
        with pytest.raises(NoSpace):
            await tree.change(Write(2, None, b"c"))

    run(whole())


def test_no_count_takes_back_what_is_admitted_while_it_is_under_way() -> None:
    """Whatever is deferred in the end is brought away, and then nothing is thought to be left."""
    random = chance()
    for _ in range(100):
        run(count_and_admit(random.randrange(1 << 32)))


async def count_and_admit(seed: int) -> None:
    random = Random(seed)
    tree = Tree(MemoryEngine(EXECUTOR, random))
    await tree.begin()

    async def write(number: int) -> None:
        for _ in range(random.randrange(5)):
            for _ in range(random.randrange(8)):
                await asyncio.sleep(0)
            await tree.change(Write(number, None, b"same"))

    async def count() -> None:
        for _ in range(random.randrange(4)):
            await tree.deferral.run_once()
            async with tree.deferral.flushed(tree.inodes[0]):
                assert not tree.deferred_blocks(tree.inodes[0])

    async with asyncio.TaskGroup() as group:
        for number in range(FILES):
            group.create_task(write(number))
            group.create_task(count())
    await tree.deferral.run_once()
    tree.audit()
    assert tree.engine.read(lambda txn: list(scan_deferred(txn))) == [], f"seed {seed}"
