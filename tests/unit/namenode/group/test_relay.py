"""What a namenode that follows passes on, where the one that leads ends, hangs, or is replaced. Real sockets."""

from __future__ import annotations

import asyncio
import gc
import socket
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from dfslib.namenode.replication.group import relay as relay_module
from dfslib.namenode.replication.group import relay as relaying
from dfslib.namenode.replication.group.relay import Relay
from dfslib.runtime.tls import ClientTls, TlsFiles
from dfslib.transfer.http_errors import Handler, errors_as_json
from tests.deadline import DEADLINE_S


class Members:
    """One that follows, at `url`, and others, one of which leads."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self.leader: str | None = None
        self.url = ""

    async def start(self) -> None:
        self.relay = relay = Relay(
            lambda: self.leader, lambda: b"key", ClientTls(TlsFiles()), DEADLINE_S, lambda _: False
        )
        self._stack.push_async_callback(relay.close)
        self.url = await self.serve(relay.handle)

    async def serve(self, handler: Handler) -> str:
        app = web.Application(middlewares=[errors_as_json])
        app.router.add_route("*", "/{path:.*}", handler)
        runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        host, port = runner.addresses[0]
        return f"http://{host}:{port}"


def run(scenario: Callable[[Members, aiohttp.ClientSession], Awaitable[None]]) -> None:
    async def whole() -> None:
        async with asyncio.timeout(DEADLINE_S), AsyncExitStack() as stack:
            members = Members(stack)
            await members.start()
            await scenario(members, await stack.enter_async_context(aiohttp.ClientSession()))

    asyncio.run(whole())


async def _hang(_: web.Request) -> web.StreamResponse:
    await asyncio.Event().wait()
    raise AssertionError


async def _answer(_: web.Request) -> web.StreamResponse:
    return web.Response(text="of the next one")


def test_an_answer_that_breaks_off_is_not_gone_on_with_by_another() -> None:
    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        async def break_off(request: web.Request) -> web.StreamResponse:
            response = web.StreamResponse(headers={"Content-Length": "1000"})
            await response.prepare(request)
            await response.write(b"half")
            members.leader = await members.serve(_answer)
            assert request.transport is not None
            request.transport.close()
            return response

        members.leader = await members.serve(break_off)
        async with client.get(members.url) as answer:
            with pytest.raises(aiohttp.ClientPayloadError):
                await answer.read()

    run(scenario)


@pytest.mark.parametrize(("method", "status"), [("GET", 200), ("POST", 502)])
def test_who_hangs_is_waited_for_until_another_one_leads(method: str, status: int) -> None:
    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        async def hang(request: web.Request) -> web.StreamResponse:
            members.leader = await members.serve(_answer)
            return await _hang(request)

        members.leader = await members.serve(hang)
        async with client.request(method, members.url) as answer:
            assert answer.status == status

    run(scenario)


def test_a_leader_that_ends_before_the_head_is_sent_leaves_no_traceback(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    write = aiohttp.ClientRequest.write_bytes

    async def write_too_late(request: aiohttp.ClientRequest, writer: Any, connection: Any, *more: Any) -> None:
        if "Via" in request.headers:
            monkeypatch.undo()
            connection.transport.close()
        await write(request, writer, connection, *more)

    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        members.leader = await members.serve(_answer)
        async with client.put(members.url, data=b"content") as answer:
            assert answer.status == 200

    monkeypatch.setattr(aiohttp.ClientRequest, "write_bytes", write_too_late)
    run(scenario)
    gc.collect()  # a task tells of its error when it is freed
    assert [record.message for record in caplog.records if record.exc_info] == []


def test_a_socket_lives_no_longer_than_who_leads() -> None:
    """Its own end answers no ping in the place of another one."""

    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        async def say_nothing(request: web.Request) -> web.StreamResponse:
            socket = web.WebSocketResponse(autoping=False)
            await socket.prepare(request)
            assert (await socket.receive()).data == b"there?"
            await socket.pong(b"yes")
            return await _hang(request)

        members.leader = await members.serve(say_nothing)
        async with client.ws_connect(members.url, autoping=False) as socket:
            await socket.ping(b"there?")
            answer = await socket.receive()
            assert (answer.type, answer.data) == (aiohttp.WSMsgType.PONG, b"yes")

    run(scenario)


def test_one_that_stops_sends_mounts_elsewhere() -> None:
    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        async def listen(request: web.Request) -> web.StreamResponse:
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            await socket.send_str("welcome")
            await socket.receive()
            return socket

        members.leader = await members.serve(listen)
        async with client.ws_connect(members.url) as socket:
            assert await socket.receive_str() == "welcome"
            closing = asyncio.create_task(members.relay.close_streams())
            assert (await socket.receive()).type is aiohttp.WSMsgType.CLOSE
            await closing

    run(scenario)


def test_one_that_has_left_the_log_waits_for_no_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """It stops, and would be held up by requests for a leader of which it never hears."""
    monkeypatch.setattr(relay_module, "LEADER_TIMEOUT_S", 1e9)

    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        members.relay.stop_waiting()
        async with client.get(members.url) as answer:
            assert answer.status == 503

    run(scenario)


def test_what_has_never_reached_a_leader_is_asked_of_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its host is gone without a word: so is a socket whose queue is full."""
    monkeypatch.setattr(relaying, "_LOOK_EVERY_S", DEADLINE_S)
    monkeypatch.setattr(relaying, "_CONNECT_S", 0.2)

    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        with socket.create_server(("127.0.0.1", 0), backlog=0) as gone, socket.create_connection(gone.getsockname()):
            urls, following = [f"http://127.0.0.1:{gone.getsockname()[1]}"], await members.serve(_answer)
            relay = Relay(
                lambda: urls.pop() if urls else following,
                lambda: b"key",
                ClientTls(TlsFiles()),
                DEADLINE_S,
                lambda _: False,
            )
            async with client.post(await members.serve(relay.handle)) as answer:
                await relay.close()
                assert answer.status == 200

    run(scenario)


def test_a_socket_that_is_made_while_a_namenode_stops_is_refused() -> None:
    """Nothing would be read of it, and a mount would wait there while the next leader gives its directories away."""

    async def scenario(members: Members, client: aiohttp.ClientSession) -> None:
        async def accept(request: web.Request) -> web.StreamResponse:
            await members.relay.close_streams()
            theirs = web.WebSocketResponse()
            await theirs.prepare(request)
            await theirs.receive()
            return theirs

        members.leader = await members.serve(accept)
        with pytest.raises(aiohttp.WSServerHandshakeError, match="503"):
            await client.ws_connect(members.url)

    run(scenario)
