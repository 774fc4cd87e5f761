"""What mounts of before may rely on when a namenode is started."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import cast

import aiohttp

from dfslib.namenode.node import NameNode
from dfslib.runtime.serving import Node, serve_in_loop
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.wire import session as wire
from dfslib.wire.leases import LEASE_S
from tests.cluster.harness.real_cluster import free_ports
from tests.deadline import DEADLINE_S


def test_the_first_change_after_a_start_waits_for_mounts_that_have_not_come_back(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    env = {"DFS_DB_PATH": str(tmp_path), "DFS_HOST": "127.0.0.1", "DFS_NEW_CLUSTER": "true"}
    url = f"http://127.0.0.1:{port}"

    @asynccontextmanager
    async def namenode() -> AsyncIterator[aiohttp.ClientSession]:
        serving, stop = asyncio.Event(), asyncio.Event()
        node = cast(Node, NameNode.from_env(env))
        server = asyncio.create_task(serve_in_loop(node, "127.0.0.1", port, 1.0, serving.set, stop=stop))
        await serving.wait()
        async with aiohttp.ClientSession() as client:
            yield client
        stop.set()
        await server

    async def make(client: aiohttp.ClientSession, name: str) -> None:
        while True:
            async with client.post(f"{url}/fs/{name}", params={"op": "mkdir"}) as answer:
                if answer.status != 503:
                    assert answer.ok, await answer.text()
                    return
            await asyncio.sleep(0.01)

    async def scenario() -> None:
        async with namenode() as client:
            await make(client, "one")
            async with client.ws_connect(f"{url}/session") as socket:
                await socket.send_bytes(wire.encode(wire.Hello(PROTOCOL_VERSION, "m", "", [], VERSION)))
                assert isinstance(wire.decode_from_namenode((await socket.receive()).data), wire.Welcome)
        begun_s = time.monotonic()
        async with namenode() as client:
            await make(client, "two")
        assert time.monotonic() - begun_s > LEASE_S

    async def in_time() -> None:
        async with asyncio.timeout(DEADLINE_S):
            await scenario()

    asyncio.run(in_time())
