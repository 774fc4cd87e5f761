"""Another key of reading comes into use while a datanode is on its way in (seed 713691 of `any`)."""

from __future__ import annotations

import json
from asyncio import Event, sleep
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest.mock import patch
from urllib.parse import urlsplit

import aiohttp

from dfslib.errors import Unavailable
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.wire import routes
from tests.simulation.harness.cluster import Server
from tests.simulation.harness.processes import CURRENT
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene

_CONTENT: Final = b"content" * 50_000
_SUSPECT_AFTER_S: Final = 4
_LATE_S: Final = 2.0
three = scenario(3, 1, DFS_SUSPECT_AFTER=str(_SUSPECT_AFTER_S))


@contextmanager
def hearing_late(datanode: Server) -> Iterator[None]:
    """The answers to its joins, reports and heartbeats are so late that readers come meanwhile."""
    ask = NamenodeClient._request

    async def ask_and_wait(client: NamenodeClient, method: str, path: str, *more: Any, **named: Any) -> Any:
        answer = await ask(client, method, path, *more, **named)
        if method == "POST" and CURRENT.get() is datanode.process:
            await sleep(_LATE_S)
        return answer

    with patch.object(NamenodeClient, "_request", ask_and_wait):
        yield


async def change_key(scene: Scene) -> None:
    answer = await scene.call("POST", f"/cluster/revoke?node={(await scene.node(scene.datanodes[-1])).id}")
    assert answer.status < 300, answer


async def is_read_whenever_alive(scene: Scene, datanode: Server) -> None:
    """For half a minute, with the newest pass each time; it is alive in the end."""
    for _ in range(150):
        await sleep(0.2)
        url = urlsplit(json.loads((await scene.call("GET", "/fs/file?redirect=false")).body)["location"])
        if await scene.state(datanode) == "alive":
            answer = await scene.call("HEAD", f"{url.path}?{url.query}", server=datanode)
            assert answer.status == 200, answer
    assert await scene.state(datanode) == "alive"


@three
async def test_between_its_join_and_its_report(scene: Scene) -> None:
    late, report, reports = scene.datanodes[0], NamenodeClient.report, Event()
    await scene.write("/file", _CONTENT)

    async def report_later(client: NamenodeClient, request: Any) -> Any:
        reports.set()
        await sleep(_SUSPECT_AFTER_S - 1)
        return await report(client, request)

    scene.kill(late)
    with patch.object(NamenodeClient, "report", report_later), hearing_late(late):
        late.start()
        await reports.wait()
        await change_key(scene)
        await is_read_whenever_alive(scene, late)


@three
async def test_while_the_namenode_takes_so_long_over_its_heartbeat_that_it_is_missed(scene: Scene) -> None:
    late, outcome, is_held = scene.datanodes[0], Repair.outcome, Event()
    await scene.write("/file", _CONTENT)
    late_id = (await scene.node(late)).id

    async def wait_for_the_disk(repair: Repair, node: Any, *told: Any) -> None:
        if node == late_id and not is_held.is_set():
            is_held.set()
            await sleep(_SUSPECT_AFTER_S + 2)
        await outcome(repair, node, *told)

    with patch.object(Repair, "outcome", wait_for_the_disk), hearing_late(late):
        await is_held.wait()
        await change_key(scene)
        await is_read_whenever_alive(scene, late)


@three
async def test_while_the_answer_to_its_second_join_is_on_the_way(scene: Scene) -> None:
    late, heartbeat, fails, is_changed = scene.datanodes[0], NamenodeClient.heartbeat, Event(), Event()
    await scene.write("/file", _CONTENT)

    async def fail_once(client: NamenodeClient, request: Any) -> Any:
        if CURRENT.get() is late.process and not fails.is_set():
            fails.set()
            await is_changed.wait()
            raise Unavailable("no answer")
        return await heartbeat(client, request)

    with patch.object(NamenodeClient, "heartbeat", fail_once):
        await fails.wait()
        await change_key(scene)
        with hearing_late(late):
            is_changed.set()
            await is_read_whenever_alive(scene, late)


@three
async def test_before_a_join_arrives_that_it_has_given_up(scene: Scene) -> None:
    late, request, report = scene.datanodes[0], aiohttp.ClientSession.request, NamenodeClient.report
    held: list[dict[str, Any]] = []
    reports, has_arrived = Event(), Event()
    await scene.write("/file", _CONTENT)

    def hold_up(session: aiohttp.ClientSession, method: str, url: Any, **named: Any) -> Any:
        is_join = str(url).endswith(routes.CLUSTER_JOIN)
        if is_join and named["headers"].get(routes.HEADER_SIGNATURE, "?") != "?" and not held:
            held.append(named)
            raise aiohttp.ServerDisconnectedError
        return request(session, method, url, **named)

    async def report_behind_it(client: NamenodeClient, request: Any) -> Any:
        reports.set()
        await has_arrived.wait()
        return await report(client, request)

    scene.kill(late)
    with patch.object(NamenodeClient, "report", report_behind_it), hearing_late(late):
        with patch.object(aiohttp.ClientSession, "request", hold_up):
            late.start()
            await reports.wait()
        await change_key(scene)
        await sleep(3)
        answer = await scene.call("POST", routes.CLUSTER_JOIN, held[0]["data"], **held[0]["headers"])
        has_arrived.set()
        await is_read_whenever_alive(scene, late)
    assert answer.status == 503
