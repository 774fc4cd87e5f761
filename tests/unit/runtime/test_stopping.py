"""A server that is told to stop while it answers."""

from __future__ import annotations

import asyncio
from typing import cast

from aiohttp import web

from dfslib.runtime.serving import Node, serve_in_loop
from tests.cluster.harness.real_cluster import free_ports
from tests.deadline import DEADLINE_S


class _Echo:
    def __init__(self) -> None:
        self.is_asked, self.is_ending = asyncio.Event(), asyncio.Event()

    def app(self) -> web.Application:
        app = web.Application()
        app.router.add_put("/", self._answer)
        app.on_shutdown.append(self._end)
        return app

    async def _answer(self, request: web.Request) -> web.Response:
        self.is_asked.set()
        return web.Response(body=await request.read())

    async def _end(self, _: web.Application) -> None:
        self.is_ending.set()


def test_an_upload_that_has_begun_is_finished_and_no_further_one_is_taken() -> None:
    async def upload() -> bytes:
        (port,), node, serving, stop = free_ports(1), _Echo(), asyncio.Event(), asyncio.Event()
        head = b"PUT / HTTP/1.1\r\nHost: here\r\nContent-Length: 4\r\n\r\n"
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
            tasks.create_task(serve_in_loop(cast(Node, node), "127.0.0.1", port, 3600, serving.set, stop=stop))
            await serving.wait()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            try:
                writer.write(head + b"ab")
                await node.is_asked.wait()
                stop.set()
                await node.is_ending.wait()
                writer.write(b"cd" + head + b"more")
                return await reader.read()
            finally:
                writer.close()

    answer = asyncio.run(upload())
    assert (answer.count(b"HTTP/1.1 200"), answer.endswith(b"\r\n\r\nabcd")) == (1, True), answer


def test_a_connection_whose_request_is_answered_holds_up_no_stop() -> None:
    """Its body was not wanted and comes late, and the client keeps the connection for its next request."""

    async def refused() -> None:
        (port,), node, serving, stop = free_ports(1), _Echo(), asyncio.Event(), asyncio.Event()
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
            server = tasks.create_task(serve_in_loop(cast(Node, node), "127.0.0.1", port, 3600, serving.set, stop=stop))
            await serving.wait()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            try:
                writer.write(b"PUT /nowhere HTTP/1.1\r\nHost: here\r\nContent-Length: 4\r\n\r\n")
                assert b" 404 " in await reader.readline()
                stop.set()
                await node.is_ending.wait()
                writer.write(b"abcd")
                done, _ = await asyncio.wait([server], timeout=10)
                assert done
            finally:
                writer.close()

    asyncio.run(refused())


def test_a_request_that_outlasts_the_stop_timeout_is_cancelled() -> None:
    async def upload() -> bytes:
        (port,), node, serving, stop = free_ports(1), _Echo(), asyncio.Event(), asyncio.Event()
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
            tasks.create_task(serve_in_loop(cast(Node, node), "127.0.0.1", port, 0.1, serving.set, stop=stop))
            await serving.wait()
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            try:
                writer.write(b"PUT / HTTP/1.1\r\nHost: here\r\nContent-Length: 4\r\n\r\nab")
                await node.is_asked.wait()
                stop.set()
                return await reader.read()
            finally:
                writer.close()

    assert asyncio.run(upload()) == b""
