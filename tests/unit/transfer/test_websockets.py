"""Frames that are passed on from one WebSocket to another."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from dfslib.transfer import websockets
from tests.deadline import DEADLINE_S


def test_who_takes_nothing_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """As a mount that is stopped: it would keep one of an exporter's lines, also beyond the end of that one."""
    monkeypatch.setattr(websockets, "_STALL_S", 0.05)

    async def scene() -> None:
        has_ended = asyncio.Event()

        async def flood(request: web.Request) -> web.StreamResponse:
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            with suppress(ConnectionError):
                while True:
                    await socket.send_bytes(bytes(1 << 20))
            return socket

        async def relay(request: web.Request) -> web.StreamResponse:
            ours = web.WebSocketResponse()
            await ours.prepare(request)
            await websockets.carry_frames(await http.ws_connect(server.make_url("/flood")), ours)
            has_ended.set()
            return ours

        app = web.Application()
        app.add_routes([web.get("/flood", flood), web.get("/relay", relay)])
        async with TestServer(app) as server, aiohttp.ClientSession() as http, asyncio.timeout(DEADLINE_S):
            stopped = await http.ws_connect(server.make_url("/relay"))
            await has_ended.wait()
            assert not stopped.closed

    asyncio.run(scene())
