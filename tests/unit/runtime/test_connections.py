"""Connections that ask for nothing, or never finish asking, make room for those that do."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
import uvloop
from aiohttp import ClientSession, web

from dfslib.errors import Unavailable
from dfslib.runtime.connections import Connections
from dfslib.runtime.http_server import HttpServer
from tests.cluster.harness.real_cluster import free_ports
from tests.deadline import DEADLINE_S

MOST = 8


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_there_is_always_room_for_who_wants_something(
    loop_factory: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    async def test() -> None:
        begun, release = asyncio.Event(), asyncio.Event()

        async def answer(request: web.Request) -> web.Response:
            if request.path == "/long":
                begun.set()
                await release.wait()
            return web.Response(text="here")

        app = web.Application()
        app.router.add_get("/{path:.*}", answer)
        connections = Connections(MOST)
        runner = HttpServer(app, connections)
        await runner.setup()
        (port,) = free_ports(1)
        await runner.listen("127.0.0.1", port)
        held: list[asyncio.StreamWriter] = []
        async with ClientSession(f"http://127.0.0.1:{port}") as session, asyncio.timeout(DEADLINE_S):
            long = asyncio.create_task(session.get("/long"))
            await begun.wait()
            for _ in range(5 * MOST):
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n")  # and never the rest
                held.append(writer)
                async with session.get("/") as response:
                    assert await response.text() == "here"
                assert len(connections) <= MOST
            release.set()
            async with await long as response:
                assert await response.text() == "here"
        for writer in held:
            writer.close()
        await runner.cleanup()

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(test())


def test_some_descriptors_are_left_for_files_and_for_others() -> None:
    for count in (64, 1024, 1 << 16):
        made = Connections.for_descriptors(count)
        assert count // 2 <= made.most < count


def test_other_descriptors_count_while_a_request_has_them() -> None:
    async def test() -> None:
        connections = Connections(3)
        with connections.counting(2), pytest.raises(Unavailable), connections.counting(2):
            pass
        assert len(connections) == 0

    asyncio.run(test())
