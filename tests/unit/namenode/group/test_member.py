"""A namenode of a group, alone: the others have not come."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import cast

import aiohttp

from dfslib.namenode.node import NameNode
from dfslib.runtime.serving import Node, serve_in_loop
from dfslib.wire import routes
from tests.cluster.harness.real_cluster import free_ports


def test_others_are_told_at_once_that_it_has_no_log_yet(tmp_path: Path) -> None:
    """Who connects to it for its vote tries again; one that waited would hold up the election."""
    port, *away = free_ports(3)
    env = {
        "DFS_DB_PATH": str(tmp_path),
        "DFS_HOST": "127.0.0.1",
        "DFS_NODE_ID": "1",
        "DFS_PEERS": f"1@127.0.0.1:{port},2@127.0.0.1:{away[0]},3@127.0.0.1:{away[1]}",
    }

    async def scenario() -> None:
        serving, stop = asyncio.Event(), asyncio.Event()
        server = asyncio.create_task(
            serve_in_loop(cast(Node, NameNode.from_env(env)), "127.0.0.1", port, 1.0, serving.set, stop=stop)
        )
        await serving.wait()
        async with aiohttp.ClientSession() as client:
            for path in (routes.GROUP_MESSAGES, routes.GROUP_SNAPSHOT):
                async with client.get(f"http://127.0.0.1:{port}{path}") as answer:
                    assert answer.status == 503
                    assert routes.HEADER_LEADER not in answer.headers, "it has waited for one that leads"
        stop.set()
        await server

    asyncio.run(scenario())
