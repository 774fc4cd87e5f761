"""Reports and heartbeats that reach the wrong namenode, or the right one too late."""

from __future__ import annotations

import contextlib
import random
from asyncio import sleep
from typing import Any
from unittest.mock import patch

import aiohttp

from dfslib.errors import DfsError, NoSpace
from dfslib.model import BlockId
from dfslib.namenode.cluster.heartbeats import reporting
from dfslib.namenode.node import NameNode
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.wire import routes
from tests.simulation.harness.cluster import PORT, Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

_DATA = random.Random(1).randbytes(300_000)


@scenario(1)
async def test_a_namenode_that_was_replaced_while_it_was_cut_off_has_no_blocks_deleted(scene: Scene) -> None:
    (datanode,), old = scene.datanodes, scene.namenode
    new = Server(scene.world, "successor", "10.0.1.2", NameNode, {"DFS_DB_PATH": "FOLDER/db"})
    scene.kill(datanode)
    datanode.set("DFS_NAMENODE_URL", ",".join(f"http://{one.process.ip}:{PORT}" for one in (old, new)))
    datanode.set("DFS_SCRUB_EVERY", "20")  # a report follows each pass
    datanode.start()
    await sleep(20)
    scene.cluster.cut_off(old)
    scene.namenode = new
    new.start()
    await sleep(45)
    await scene.write("/new", _DATA)
    scene.world.network.mend()
    report = NamenodeClient.report

    async def report_behind_a_read(client: NamenodeClient, request: Any) -> Any:
        """The successor starts anew, and a reader's request turns to the old one meanwhile."""
        NamenodeClient.report = report  # type: ignore[method-assign]
        scene.world.later(0, lambda: new.kill(away_s=1))
        await sleep(0.3)
        with contextlib.suppress(DfsError):
            await client.locate(BlockId(1))
        return await report(client, request)

    with patch.object(NamenodeClient, "report", report_behind_a_read):
        await sleep(40)
        assert NamenodeClient.report is report
    assert await scene.read("/new") == _DATA


@scenario(1)
async def test_a_report_that_was_held_up_strikes_no_block_that_came_since(scene: Scene) -> None:
    request = aiohttp.ClientSession.request
    held: list[dict[str, Any]] = []

    def hold_up(session: aiohttp.ClientSession, method: str, url: object, **named: Any) -> Any:
        if str(url).endswith(routes.CLUSTER_REPORT) and not held:
            held.append(named)
            raise aiohttp.ServerDisconnectedError
        return request(session, method, str(url), **named)

    with patch.object(aiohttp.ClientSession, "request", hold_up):
        scene.kill(scene.datanodes[0])
        scene.datanodes[0].start()
        await sleep(5)
    await scene.write("/file", _DATA)
    await sleep(3)
    late = await scene.call("POST", routes.CLUSTER_REPORT, held[0]["data"], **held[0]["headers"])
    assert await scene.is_healthy()
    assert late.status == 503


@scenario(2)
async def test_on_a_full_disk_only_a_datanode_that_has_lost_blocks_must_wait(scene: Scene) -> None:
    await scene.write("/file", _DATA)
    intact, emptied = scene.datanodes
    for datanode in scene.datanodes:
        scene.kill(datanode)
    for path in blocks(emptied).values():
        path.unlink()
    with patch.object(reporting, "reconcile", side_effect=NoSpace("the namenode's disk is full")):
        for datanode in scene.datanodes:
            datanode.start()
        await sleep(20)
        assert (await scene.state(intact), await scene.state(emptied)) == ("alive", "suspect")
        assert await scene.read("/file") == _DATA
    await scene.until(scene.all_alive, "both have reported")
    await scene.until(scene.is_healthy, "the lost replica is copied again")
    assert blocks(emptied).keys() == blocks(intact).keys()
