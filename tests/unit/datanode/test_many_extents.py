"""A file of very many extents: its layout is fetched once, and it is sent in turns of the event loop."""

from __future__ import annotations

import asyncio
import io
import os
import tarfile
from pathlib import Path
from typing import Any

import pytest

from dfslib.datanode import layouts
from dfslib.datanode.layouts import BodyPiece, Layouts
from dfslib.errors import Unavailable
from dfslib.model import BlockId, Extent, InodeId
from dfslib.wire import messages, routes
from tests.deadline import DEADLINE_S
from tests.unit.datanode.fake_cluster import Cluster, cluster

EXTENTS = 3000
"""Of one byte, each with a hole behind it."""


class Turns:
    """Counts the pieces that are made in each turn of the event loop."""

    def __init__(self) -> None:
        self.pieces = [0]

    def piece(self, block: BlockId | None, start: int, end: int) -> BodyPiece:
        self.pieces[-1] += 1
        return BodyPiece(block, start, end)

    async def count(self) -> None:
        while True:
            await asyncio.sleep(0)
            if self.pieces[-1]:
                self.pieces.append(0)


async def get(c: Cluster, path: str) -> bytes:
    async with c.http.get(c.urls[0] + path, raise_for_status=True) as response:
        return await response.read()


async def get_archived(c: Cluster) -> bytes:
    batch = messages.encode(messages.BatchBody([messages.BatchPart("/5")]))
    async with c.http.post(c.urls[0] + routes.BATCH, data=batch, raise_for_status=True) as response:
        with tarfile.open(fileobj=io.BytesIO(await response.read())) as archive:
            member = archive.extractfile("5")
            assert member is not None
            return member.read()


@pytest.mark.parametrize("is_archived", [False, True], ids=["alone", "archived"])
@pytest.mark.parametrize("apart", [2, 1000], ids=["small", "large"])
def test_no_turn_has_most_of_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, apart: int, is_archived: bool
) -> None:
    data, turns = os.urandom(EXTENTS), Turns()
    content = bytearray(EXTENTS * apart)
    content[::apart] = data
    monkeypatch.setattr(layouts, "BodyPiece", turns.piece)

    async def read() -> bytes:
        async with cluster(tmp_path) as c, asyncio.TaskGroup() as group:
            await c.put(1, data)
            await get(c, routes.block(BlockId(1)))  # it is open and in memory from now on: no thread is waited for
            path = c.add_file(5, 3, len(content), [Extent(at * apart, 1, BlockId(1), at) for at in range(EXTENTS)])
            counting = group.create_task(turns.count())
            found = await (get_archived(c) if is_archived else get(c, path))
            counting.cancel()
        return found

    assert asyncio.run(read()) == content
    assert sum(turns.pieces) >= 2 * EXTENTS
    assert max(turns.pieces) < EXTENTS


class SlowNamenode:
    """Answers each request for a layout when a test does."""

    def __init__(self) -> None:
        self.asked: asyncio.Queue[asyncio.Future[messages.LayoutBody]] = asyncio.Queue()

    async def layout(self, *_: object) -> messages.LayoutBody:
        answer: asyncio.Future[messages.LayoutBody] = asyncio.Future()
        self.asked.put_nowait(answer)
        return await answer


@pytest.mark.parametrize(("first", "requests"), [("is answered", 0), ("is refused", 3), ("leaves", 1)])
def test_other_readers_ask_only_where_the_first_one_got_nothing(first: str, requests: int) -> None:
    body = messages.LayoutBody(5, 3, 0, 0, [])

    async def read() -> None:
        namenode: Any = SlowNamenode()
        kept = Layouts(namenode)
        one, *others = (asyncio.create_task(kept.get(InodeId(5), 3)) for _ in range(4))
        answer = await namenode.asked.get()
        assert namenode.asked.empty()
        if first == "is refused":
            answer.set_exception(Unavailable("not now"))
        elif first == "leaves":
            one.cancel()
        else:
            answer.set_result(body)
        for _ in range(requests):
            (await namenode.asked.get()).set_result(body)
        assert [(await other).body for other in others] == [body] * 3
        await asyncio.gather(one, return_exceptions=True)

    asyncio.run(asyncio.wait_for(read(), DEADLINE_S))
