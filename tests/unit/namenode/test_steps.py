"""Whatever is asked for, the event loop is kept for a bounded number of records at a time, and the answer is whole."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, TypeVar
from unittest.mock import patch

import pytest

from dfslib.model import ROOT, BlockId, BlockRef, Extent, FileType, InodeId, NodeId
from dfslib.namenode.access.entries import Entries
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.scope import Scope
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.steps import LIMITS, Steps
from dfslib.namenode.sessions.reading import Reading
from dfslib.namenode.sessions.session import Session
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import content, extents, records
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire import session as wire
from tests.fixtures.long_pages import join_pages
from tests.fixtures.memory_engine import MemoryEngine

T = TypeVar("T")

MANY = 5000
STEP_MAX = 3 * 1024
"""Records in one turn of the loop, at some 3 µs each."""


class CountingTxn:
    def __init__(self, txn: ReadTxn, touched: Callable[[], None]) -> None:
        self._txn = txn
        self._touched = touched

    @property
    def number(self) -> int:
        return self._txn.number

    def get(self, key: bytes) -> bytes | None:
        self._touched()
        return self._txn.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        for item in self._txn.scan(start, end):
            self._touched()
            yield item


class CountingEngine(MemoryEngine):
    """`most`: records that were read between two turns of the event loop."""

    this_turn = most = 0

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        asyncio.get_running_loop().call_soon(setattr, self, "this_turn", 0)
        return super().read(lambda txn: fn(CountingTxn(txn, self.touched)))

    def touched(self) -> None:
        self.this_turn += 1
        self.most = max(self.most, self.this_turn)


def block(number: int) -> BlockRef:
    return BlockRef(BlockId(number + 1), 1, 0, (NodeId("a"),))


def fill(txn: Txn) -> InodeId:
    """Many files in the root, and one with as many extents, each in a block of its own."""
    make_root(txn, 1)
    for number in range(MANY):
        ino = create(txn, ROOT, b"%05d" % number, NewInode(type=FileType.FILE, mode=0o644), 1).ino
    for number in range(MANY):
        extents.add_block(txn, block(number))
    content.write_content(txn, ino, 0, [Extent(2 * n, 1, BlockId(n + 1)) for n in range(MANY)], 2)
    return ino


def scenario(test: Callable[[CountingEngine, InodeId], Coroutine[Any, Any, None]]) -> None:
    async def run() -> None:
        engine = CountingEngine(EXECUTOR)
        ino = await engine.transact(fill)
        engine.most = 0
        await test(engine, ino)
        assert 0 < engine.most <= STEP_MAX

    asyncio.run(run())


@pytest.mark.parametrize("limit", [None, 0, 1, 255, 256, 257, 4999, 5000, 9999])
def test_a_listing_of_any_length(limit: int | None) -> None:
    async def test(engine: CountingEngine, _: InodeId) -> None:
        found = [entry.name async for page in Steps(engine).list_entries(ROOT, b"00000", limit) for entry in page]
        assert found == [b"%05d" % number for number in range(1, MANY)][:limit]
        engine.most = engine.most or 1

    scenario(test)


def test_a_layout_of_any_length() -> None:
    async def test(engine: CountingEngine, ino: InodeId) -> None:
        found = await Steps(engine).read_layout(ino, range(3, 2 * MANY), lambda _, some: some, LIMITS[0])
        assert found is not None
        assert [extent.offset for part in found[1] for extent in part] == list(range(4, 2 * MANY, 2))

    scenario(test)


def test_a_file_that_changes_while_its_layout_is_read_is_told_as_such() -> None:
    async def test(engine: CountingEngine, ino: InodeId) -> None:
        reading = asyncio.create_task(Steps(engine).read_layout(ino, range(2 * MANY), lambda _, some: some, LIMITS[0]))
        await asyncio.sleep(0)
        await engine.transact(lambda txn: content.truncate(txn, ino, 7, 3))
        assert await reading is None

    scenario(test)


def test_a_long_page_of_an_older_format_is_decoded_again_only_if_it_has_changed() -> None:
    async def test(engine: CountingEngine, ino: InodeId) -> None:
        moved = [Extent(2 * number, 1, BlockId(1)) for number in range(MANY)]
        await engine.transact(lambda txn: join_pages(txn, ino))
        with patch.object(records, "decode_page", wraps=records.decode_page) as decode:
            reading = asyncio.create_task(Steps(engine).read_layout(ino, range(2 * MANY), lambda _, some: some, 50))
            await asyncio.sleep(0)
            await engine.transact(lambda txn: records.put_page(txn, ino, 0, moved))
            found = await reading
        assert found is not None and found[1][-1] == moved[-50:]
        assert decode.call_count == 2

    scenario(test)


def test_what_a_mount_asks_for() -> None:
    async def test(engine: CountingEngine, ino: InodeId) -> None:
        service, session = Service(engine, lambda: 0, lambda: 0), Session("s", "mount", 0.0)
        reading = Reading(service, Entries(engine, Steps(engine)), Steps(engine), None)
        assert len(reading.read_directory(session, wire.ReadDirectory(ROOT, b"", MANY)).entries) < MANY
        await asyncio.sleep(0)
        assert reading.file(session, ino).extents is None
        await asyncio.sleep(0)
        short = reading.layout(session, wire.GetLayout(ino, 0, 100))
        assert short is not None and len(short.extents) == 50
        await asyncio.sleep(0)
        assert reading.layout(session, wire.GetLayout(ino, 0, 1 << 60)) is None
        await asyncio.sleep(0)
        layout = await reading.long_layout(session, wire.GetLayout(ino, 0, 1 << 60))
        assert len(layout.extents) == len(layout.holders) == MANY

    scenario(test)


def test_a_mount_for_a_directory_asks_for_a_pass_for_each_extent() -> None:
    """Each takes longer than to read a record."""

    async def test(engine: CountingEngine, ino: InodeId) -> None:
        def part(block: BlockId, start: int, end: int) -> str:
            engine.touched()
            return f"{block}/{start}-{end}"

        service, session = Service(engine, lambda: 0, lambda: 0), Session("s", "mount", 0.0)
        session.who = Principal(scope=Scope.at((b"a",)))
        steps = Steps(engine)
        reading = Reading(service, Entries(engine, steps), steps, None, part)
        layout = await reading.long_layout(session, wire.GetLayout(ino, 0, 1 << 60))
        assert layout.passes == [f"{number + 1}/0-1" for number in range(MANY)]

    scenario(test)


def test_however_many_read_at_once_one_has_a_step_in_a_turn() -> None:
    async def test(engine: CountingEngine, ino: InodeId) -> None:
        steps = Steps(engine)

        async def listed() -> int:
            return sum([len(page) async for page in steps.list_entries(ROOT, b"", 1000)])

        assert await asyncio.gather(*(listed() for _ in range(50))) == [1000] * 50
        assert engine.most < 1000

    scenario(test)


@pytest.mark.parametrize("path", [(), (b"a",)])
@pytest.mark.parametrize("limit", [LIMITS[0], LIMITS[-1]])
def test_layouts_are_cut_to_a_frame_with_their_holders_and_passes(path: tuple[bytes, ...], limit: int) -> None:
    room = 60_000

    async def test(engine: CountingEngine, ino: InodeId) -> None:
        service, session = Service(engine, lambda: 0, lambda: 0), Session("s", "mount", 0.0)
        session.who = Principal(scope=Scope.at(path))
        steps = Steps(engine)
        reading = Reading(service, Entries(engine, steps), steps, None, lambda *_: "p" * 55)
        found: list[int] = []
        start: int | None = 0
        while start is not None:
            layout = await reading.long_layout(session, wire.GetLayout(ino, start, 1 << 60, may_cut=True))
            assert len(wire.encode(layout)) < room + 64
            assert list(layout.holders) == [extent.block for extent in layout.extents]
            assert len(layout.passes) == (len(layout.extents) if path else 0)
            found += [extent.offset for extent in layout.extents]
            start = layout.cut_at
        assert found == list(range(0, 2 * MANY, 2))
        engine.most = 1  # the last limit is for one long step

    with patch.multiple("dfslib.namenode.sessions.reading", _ANSWER_BYTES=room, LIMITS=(limit,)):
        scenario(test)


def test_a_very_long_page_is_read_in_a_bounded_number_of_steps() -> None:
    async def test(engine: CountingEngine, ino: InodeId) -> None:
        await engine.transact(lambda txn: join_pages(txn, ino))
        found = await Steps(engine).read_layout(ino, range(2 * MANY), lambda _, some: len(some), 1)
        assert found is not None and sum(found[1]) == MANY and len(found[1]) < 150

    scenario(test)
