"""A port for HTTPS, on both event loops: who never says what he wants keeps nobody out."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
import uvloop
from aiohttp import ClientSession, web

from dfslib.runtime import tls_site
from dfslib.runtime.tls import ClientTls, ServerTls, TlsFiles
from dfslib.runtime.tls_site import TlsSite
from tests.cluster.harness.real_cluster import free_ports
from tests.cluster.harness.tls_cluster import Authority
from tests.deadline import DEADLINE_S

MOST = 8


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_there_is_room_for_who_speaks(
    loop_factory: Callable[[], asyncio.AbstractEventLoop], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_site, "_HANDSHAKES_MAX", MOST)
    authority = Authority(tmp_path / "ca")
    authority.issue(tmp_path / "server.pem")

    async def answer(request: web.Request) -> web.Response:
        return web.Response(body=await request.read())

    async def test() -> None:
        app = web.Application()
        app.router.add_put("/", answer)
        runner = web.AppRunner(app)
        await runner.setup()
        (port,) = free_ports(1)
        site = TlsSite(runner.server, "localhost", port, ServerTls(TlsFiles(tmp_path / "server.pem")).context, 100)
        await site.start()
        with pytest.raises(OSError, match="in use"):
            await TlsSite(runner.server, "127.0.0.1", port, ssl.create_default_context(), 100).start()
        held = [await asyncio.open_connection("127.0.0.1", port) for _ in range(3 * MOST)]
        for _, writer in held[::2]:
            writer.write(b"\x16\x03\x01")  # and never the rest
        context = ClientTls(TlsFiles(ca=authority.file)).context
        async with asyncio.timeout(DEADLINE_S):
            for reader, _ in held[:MOST]:
                with contextlib.suppress(ConnectionError):
                    assert await reader.read() == b""
            async with ClientSession() as session:
                for size in (1, 500_000):
                    url = f"https://localhost:{port}/"
                    async with session.put(url, data=bytes(size), ssl=context) as response:
                        assert await response.read() == bytes(size)
            await site.stop()
            await runner.cleanup()
            for reader, writer in held:
                with contextlib.suppress(ConnectionError):
                    assert await reader.read() == b""
                writer.close()
            with pytest.raises(ConnectionError):
                await asyncio.open_connection("127.0.0.1", port)

    with asyncio.Runner(loop_factory=loop_factory) as running:
        running.run(test())


def test_one_address_does_not_take_it_from_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_site, "_WAITING_MAX", MOST)
    authority = Authority(tmp_path / "ca")
    authority.issue(tmp_path / "server.pem")
    context = ClientTls(TlsFiles(ca=authority.file)).context

    async def greets(port: int, address: str) -> bool:
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, local_addr=(address, 0))
        except ConnectionError:
            return False
        writer.close()
        return True

    async def test() -> None:
        runner = web.AppRunner(web.Application())
        await runner.setup()
        (port,) = free_ports(1)
        tls = ServerTls(TlsFiles(tmp_path / "server.pem"))
        site = TlsSite(runner.server, "127.0.0.1", port, tls.context, 100, most=4.0)
        await site.start()
        async with asyncio.timeout(DEADLINE_S):
            many = [asyncio.create_task(greets(port, "127.0.0.1")) for _ in range(10 * MOST)]
            assert await greets(port, "127.0.0.2")
            assert not all([await one for one in many])
            assert many[0].result()
        await site.stop()
        await runner.cleanup()

    asyncio.run(test())
