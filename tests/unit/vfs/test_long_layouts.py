"""Files whose extents do not fit into a frame: they are told in spans, and what was not told is never a hole."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from itertools import pairwise
from typing import Any
from unittest import mock

import pytest

from dfslib.errors import InputOutput, NoSuchOffset, Unavailable
from dfslib.model import ROOT, BlockId, Extent, FileType, InodeId
from dfslib.namenode.sessions import reading
from dfslib.peer.blocks.layout import WINDOW
from dfslib.tree import content
from dfslib.tree.create import NewInode, create
from dfslib.tree.deferred import add_deferred
from dfslib.tree.transactions.engine import Txn
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.wire import session as wire
from tests.deadline import DEADLINE_S
from tests.unit.vfs.in_process import InProcess

PROGRAM = Caller(0, 0, 7)
FRAME = 2048
ROOM = FRAME - 128
RUN = 1000
"""Bytes without a hole, each an extent."""
OFFSETS = [*range(0, 1200, 2), *range(1200, 1200 + RUN), *range(9000, 9900, 3)]
SPANS = len(OFFSETS) * 16 // ROOM
CONTENT = bytearray(OFFSETS[-1] + 1)
for offset in OFFSETS:
    CONTENT[offset] = 1 + offset * 7 % 255


def fill(txn: Txn, offsets: list[int]) -> InodeId:
    ino = create(txn, ROOT, b"f", NewInode(type=FileType.FILE, mode=0o644), 1).ino
    block = BlockId(1 << 50)
    add_deferred(txn, block, bytes(range(256)))
    extents = [Extent(offset, 1, block, CONTENT[offset % len(CONTENT)]) for offset in offsets]
    content.write_content(txn, ino, 0, extents, 2)
    return ino


class Opened:
    """`asked`: for layouts; `told`: extents in the answers. Requests wait for `held`, where there is one."""

    def __init__(self, namenode: InProcess, ino: InodeId, handle: Handle, patch: pytest.MonkeyPatch) -> None:
        self.vfs, self.ino, self.handle = namenode.mounts[0], ino, handle
        self.asked = self.told = 0
        self.held: asyncio.Future[None] | None = None
        call = self.vfs._session.call

        async def counted(operation: wire.Operation, *more: Any, **named: Any) -> wire.Result:
            self.asked += isinstance(operation, wire.GetLayout)
            if self.held is not None:
                await self.held
            result = await call(operation, *more, **named)
            assert len(wire.encode(wire.Answer(1 << 63, result))) <= FRAME
            self.told += len(result.extents) if isinstance(result, wire.Layout) else 0
            return result

        patch.setattr(self.vfs._session, "call", counted)

    async def read(self, offset: int, size: int) -> bytes:
        return b"".join(await self.vfs.read(self.handle, offset, size))


def scenario(test: Callable[[Opened], Awaitable[None]], offsets: list[int] = OFFSETS) -> None:
    async def run(patch: pytest.MonkeyPatch) -> None:
        namenode = InProcess(random.Random(1))
        await namenode.start(1)
        try:
            ino = await namenode.engine.transact(lambda txn: fill(txn, offsets))
            handle = (await namenode.mounts[0].open(PROGRAM, ino, os.O_RDWR)).handle
            await test(Opened(namenode, ino, handle, patch))
        finally:
            await namenode.close()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reading, "_ANSWER_BYTES", ROOM, raising=False)
        asyncio.run(run(patch))


@pytest.mark.parametrize("order", ["forwards", "backwards", "shuffled"])
def test_all_is_read_in_any_order_and_asked_for_a_few_times(order: str) -> None:
    starts = list(range(0, len(CONTENT), 11))
    if order == "backwards":
        starts.reverse()
    elif order == "shuffled":
        random.Random(1).shuffle(starts)

    async def test(file: Opened) -> None:
        for start in starts:
            assert await file.read(start, 11) == CONTENT[start : start + 11]
        assert 1 < file.asked < 4 * SPANS

    scenario(test)


def test_holes_and_data_are_found_where_they_are() -> None:
    async def test(file: Opened) -> None:
        for start in [*range(0, len(CONTENT), 397), 1200, 1200 + RUN]:
            assert await file.vfs.seek(file.handle, start, os.SEEK_HOLE) == (CONTENT + b"\0").index(0, start)
            assert await file.vfs.seek(file.handle, start, os.SEEK_DATA) == min(at for at in OFFSETS if at >= start)
        await file.vfs.fallocate(PROGRAM, file.handle, 0x03, 1500, 1 << 20)  # a hole
        assert await file.vfs.seek(file.handle, 1200, os.SEEK_HOLE) == 1500
        with pytest.raises(NoSuchOffset):
            await file.vfs.seek(file.handle, 1500, os.SEEK_DATA)
        assert await file.read(0, 1 << 20) == CONTENT[:1500].ljust(len(CONTENT), b"\0")

    scenario(test)


def test_a_seek_is_told_few_extents_behind_what_it_finds() -> None:
    offsets = [number << 20 for number in range(40)]

    async def test(file: Opened) -> None:
        for offset, following in pairwise(offsets):
            assert await file.vfs.seek(file.handle, offset, os.SEEK_HOLE) == offset + 1
            assert await file.vfs.seek(file.handle, offset + 1, os.SEEK_DATA) == following
        assert file.told < 12 * len(offsets)

    scenario(test, offsets)


def test_who_knows_of_no_cuts_is_refused_and_goes_on() -> None:
    async def test(file: Opened) -> None:
        with pytest.raises(InputOutput, match="too many extents"):
            await file.vfs._session.call(wire.GetLayout(file.ino, 0, WINDOW))
        short = await file.vfs._session.call(wire.GetLayout(file.ino, 0, 100))
        assert isinstance(short, wire.Layout) and len(short.extents) == 50

    scenario(test)


def test_what_fits_is_asked_for_once() -> None:
    async def test(file: Opened) -> None:
        assert await file.read(100, 100) + await file.read(0, 100) == CONTENT[100:199] + CONTENT[:100]
        assert file.asked == 1

    scenario(test, OFFSETS[:100])


def test_a_later_window_is_not_taken_for_all_of_a_file() -> None:
    """For the namenode the file is small still: what has made it large is not committed."""

    async def test(file: Opened) -> None:
        await file.vfs.write(PROGRAM, file.handle, WINDOW + 1, b"far", append=False)
        assert await file.read(WINDOW, 4) == b"\0far"
        assert await file.read(0, 100) == CONTENT[:100]

    scenario(test, OFFSETS[:100])


def test_those_who_read_at_once_wait_for_one_answer() -> None:
    async def test(file: Opened) -> None:
        starts = range(0, 600, 10)
        found = await asyncio.gather(*(file.read(start, 10) for start in starts))
        assert b"".join(found) == CONTENT[:600]
        assert file.asked <= 4

    scenario(test)


@pytest.mark.parametrize("end", [asyncio.CancelledError(), Unavailable("its time is over")], ids=repr)
def test_one_of_those_who_wait_asks_where_the_first_reader_gets_no_answer(end: BaseException) -> None:
    async def test(file: Opened) -> None:
        file.held = held = asyncio.get_running_loop().create_future()
        first, *others = (asyncio.create_task(file.read(0, 10)) for _ in range(5))
        await asyncio.sleep(0)
        file.held = None
        held.set_exception(end)
        assert await asyncio.gather(*others) == [CONTENT[:10]] * 4
        assert file.asked == 2
        await asyncio.gather(first, return_exceptions=True)

    scenario(test)


def test_who_waits_for_another_reader_has_a_limit_of_its_own() -> None:
    async def test(file: Opened) -> None:
        file.held = asyncio.get_running_loop().create_future()
        first = asyncio.create_task(file.read(0, 10))
        await asyncio.sleep(0)
        with mock.patch.object(file.vfs._session, "timeout_s", 0.01), pytest.raises(Unavailable, match="no answer"):
            await asyncio.wait_for(file.read(0, 10), DEADLINE_S)
        file.held.set_result(None)
        assert await first == CONTENT[:10]

    scenario(test)
