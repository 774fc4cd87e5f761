"""A block on its way to several datanodes, one of which is slow."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from aiohttp import web
from crc32c import crc32c

from dfslib.model import BlockId, NodeId, format_block
from dfslib.transfer.block_client import BlockClient
from dfslib.transfer.fan_out import Delivery, FanOut, Recipient, WriteTimeouts
from dfslib.wire import messages, routes
from tests.deadline import DEADLINE_S

BLOCK = BlockId(7)
FOR_EVER_S = 1e6


@asynccontextmanager
async def datanode(pause_s: float) -> AsyncIterator[str]:
    """Takes 64 KiB at a time, and does nothing for `pause_s` after each."""

    async def put(request: web.Request) -> web.Response:
        size = checksum = 0
        while piece := await request.content.read(64 << 10):
            size, checksum = size + len(piece), crc32c(piece, checksum)
            if pause_s:
                await asyncio.sleep(pause_s)
        body = messages.BlockBody(format_block(BLOCK), size, f"{checksum:08x}")
        return web.Response(status=201, body=messages.encode(body))

    app = web.Application(client_max_size=1 << 30)
    app.router.add_put(routes.block(BLOCK), put)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


async def send(chunks: int, pauses_s: list[float], enough: int) -> tuple[set[NodeId], set[NodeId]]:
    """Which datanodes have the block, and which were too slow."""
    async with asyncio.timeout(DEADLINE_S), AsyncExitStack() as stack:
        urls = [await stack.enter_async_context(datanode(pause_s)) for pause_s in pauses_s]
        client = BlockClient()
        stack.push_async_callback(client.close)
        targets = [Recipient(NodeId(str(number)), url) for number, url in enumerate(urls)]
        fan = FanOut(client, Delivery(BLOCK, targets, [], WriteTimeouts(FOR_EVER_S, enough)), chunks << 20)
        for _ in range(chunks):
            await fan.send(bytes(1 << 20))
        result = await fan.finish()
        assert result.size == chunks << 20
        return set(result.stored), set(result.slow)


def test_one_that_is_far_behind_is_left_out_where_enough_others_have_gone_ahead() -> None:
    assert asyncio.run(send(32, [0, 5, 0], 2)) == ({"0", "2"}, {"1"})


def test_one_that_is_needed_is_waited_for() -> None:
    assert asyncio.run(send(12, [0, 0.01], 2)) == ({"0", "1"}, set())
