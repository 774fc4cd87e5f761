"""A cancelled call of the async client releases its connection, whichever step the cancellation interrupts."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.wire import routes
from tests.deadline import DEADLINE_S
from tests.fixtures.connections import no_leaked_connections


async def status(dfs: AsyncNameNode) -> None:
    await dfs.status()


async def cat(dfs: AsyncNameNode) -> None:
    await dfs.cat("/file")


async def read_many(dfs: AsyncNameNode) -> None:
    await anext(dfs.read_many(["/file"]))


async def watch(dfs: AsyncNameNode) -> None:
    async with dfs.watch("/") as events:
        await anext(events)


@pytest.mark.parametrize("namenodes", [1, 2])
@pytest.mark.parametrize("call", [status, cat, read_many, watch])
def test_cancelling_while_a_response_arrives_releases_the_connection(call, namenodes: int) -> None:
    async def run() -> None:
        headers_sent, finished = asyncio.Event(), asyncio.Event()

        async def headers_only(request: web.Request) -> web.StreamResponse:
            headers = {routes.HEADER_SERVER: "namenode", "Accept-Ranges": "bytes", "Content-Length": "10"}
            response = web.StreamResponse(headers=headers)
            await response.prepare(request)
            headers_sent.set()
            await finished.wait()
            return response

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", headers_only)
        async with asyncio.timeout(DEADLINE_S), TestServer(app) as server:
            url = ",".join(str(server.make_url(f"/{number}/")) for number in range(namenodes))
            try:
                for steps in range(12):
                    headers_sent.clear()
                    with no_leaked_connections():
                        async with AsyncNameNode(url) as dfs:
                            task = asyncio.create_task(call(dfs))
                            await headers_sent.wait()
                            for _ in range(steps):
                                await asyncio.sleep(0)
                            assert task.cancel(), task.exception()
                            with suppress(asyncio.CancelledError):
                                await task
            finally:
                finished.set()

    asyncio.run(run())
