"""Where a datanode follows the namenode's log, the loss of its disk loses nothing that was acknowledged. What else can
happen then is in tests/simulation/metadata/test_second_log.py."""

from __future__ import annotations

import asyncio
import threading
import time

import aiohttp
import requests

from dfslib.wire import routes
from tests.cluster.harness.leave import leaves
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.cluster.metadata.test_restore import lose_namenode, metadata, wait_open
from tests.deadline import DEADLINE_S


def test_a_datanode_that_stops_says_so_to_who_sends_it_the_log(make_cluster: MakeCluster) -> None:
    """Else both would wait for each other."""
    datanode = make_cluster(1).datanodes[0]

    async def follow() -> aiohttp.WSMessage:
        async with (
            asyncio.timeout(DEADLINE_S),
            aiohttp.ClientSession() as session,
            session.ws_connect(datanode.url.rstrip("/") + routes.LOG, headers=leaves(datanode)) as socket,
        ):
            stopping = asyncio.create_task(asyncio.to_thread(datanode.stop))
            said = await socket.receive()
            await socket.close()
            await stopping
            return said

    said = asyncio.run(follow())
    assert (said.type, said.data) == (aiohttp.WSMsgType.CLOSE, aiohttp.WSCloseCode.GOING_AWAY)


def test_under_load_none_of_many_writers_is_told_too_early(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, DFS_CHECKPOINT_EVERY="1")
    wait_until(lambda: metadata(cluster).log_copy, "a datanode follows the log")
    acknowledged: list[str] = []
    ended = threading.Event()

    def write(writer: int) -> None:
        number = 0
        with requests.Session() as session:
            while not ended.is_set():
                path = f"/w{writer}-{number}"
                try:
                    status = session.post(f"{cluster.url}fs{path}?op=mkdir", timeout=DEADLINE_S).status_code
                except requests.RequestException:
                    return
                if status == 201:
                    acknowledged.append(path)
                number += 1

    writers = [threading.Thread(target=write, args=(writer,)) for writer in range(8)]
    for writer in writers:
        writer.start()
    begun_s = time.time()
    wait_until(lambda: (metadata(cluster).copied_until or 0) > begun_s + 1, "copies are made meanwhile")
    was = metadata(cluster).log_copy
    lose_namenode(cluster)
    ended.set()
    for writer in writers:
        writer.join()
    assert was
    cluster.namenode.start()
    wait_open(cluster)
    names = {entry["name"] for entry in all_entries(cluster)}
    assert [path for path in acknowledged if path[1:] not in names] == []


def all_entries(cluster: Cluster) -> list[dict[str, str]]:
    found: list[dict[str, str]] = []
    after = ""
    while True:
        page = requests.get(f"{cluster.url}fs/?limit=10000&after={after}", timeout=DEADLINE_S).json()["entries"]
        if not page:
            return found
        found += page
        after = page[-1]["name"]
