"""What namenodes say to one another before they are a group. Real sockets."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest
from aiohttp import web

from dfslib.errors import AccessDenied
from dfslib.namenode.replication.group.directory import Directory
from dfslib.namenode.replication.group.forming import Forming
from dfslib.runtime.system import DISK
from dfslib.runtime.tls import ClientTls
from dfslib.wire import routes
from dfslib.wire.namenodes import PeerBody
from tests.cluster.harness.real_cluster import free_ports


def test_an_answer_that_is_told_again_is_not_believed(tmp_path: Path) -> None:
    """Somebody between two of them has heard that one was empty, and says so when it is not any more."""
    (port,) = free_ports(1)
    peers = [PeerBody(1, "http://127.0.0.1:9"), PeerBody(2, f"http://127.0.0.1:{port}")]

    def namenode(number: int) -> Forming:
        directory = Directory.open(tmp_path / str(number), Random(number), DISK)
        return Forming(
            number,
            peers,
            directory,
            ClientTls(),
            lambda: [b"key"],
            Random(0),
            lambda _: None,
            is_alone=False,
            is_trusted=lambda _: False,
        )

    async def scenario() -> None:
        one, other = namenode(1), namenode(2)
        heard: list[web.Response] = []

        async def between(request: web.Request) -> web.StreamResponse:
            if not heard:
                answer = await other.handlers()[routes.GROUP_PRESENCE](request)
                assert isinstance(answer, web.Response)
                heard.append(answer)
            return web.Response(body=heard[0].body, headers=heard[0].headers)

        app = web.Application()
        app.router.add_post(routes.GROUP_PRESENCE, between)
        runner = web.AppRunner(app)
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", port).start()
            assert (await one.presence_of(peers[1])).state == "empty"
            with pytest.raises(AccessDenied, match="different secret"):
                await one.presence_of(peers[1])
        finally:
            await runner.cleanup()

    asyncio.run(scenario())
