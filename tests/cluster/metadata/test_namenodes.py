"""How operators make a group of one namenode, replace one of three, and go back to one; and clients that hear nothing
of who leads."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import fsspec
import pytest
import requests

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.namenode import HttpNameNode
from dfslib.model import ROOT as TOP
from dfslib.mount.vfs import VFS
from dfslib.runtime.system import SYSTEM
from dfslib.vfs.options import Options
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import Server, wait_until
from tests.cluster.harness.vfs_and_directory import CALLER, Silent
from tests.deadline import DEADLINE_S


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    made = Group(tmp_path, datanodes=1)
    try:
        yield made
    finally:
        made.stop()
        print(made.logs())


def roles(server: Server) -> dict[int | None, str]:
    with HttpNameNode(server.url, timeout_s=DEADLINE_S) as client:
        return {one.id: one.role for one in client.namenodes()}


def test_one_becomes_three_and_three_become_one(group: Group) -> None:
    first, second, third = group.namenodes
    peers = {name: first.env.pop(name) for name in ("DFS_PEERS", "DFS_NODE_ID")}
    for server in (first, *group.datanodes):
        server.start()
    group.wait_alive()
    with group.client(first) as client:
        client.tee("/alone", b"content")
    assert roles(first) == {}

    first.kill()  # its last commits are in its own log
    first.env.update(peers)
    for server in group.namenodes:
        server.start()
    wait_until(lambda: roles(third) == {1: "leader", 2: "follower", 3: "follower"}, "the others were taken in")
    with group.client() as client:
        client.transfer_leadership(2)
        group.wait_ready()
        third.kill()
        shutil.rmtree(third.env["DFS_DB_PATH"])
        third.start()
        assert {one.id for one in client.remove_namenode(3)} == {1, 2}
        client.add_namenode(3, f"127.0.0.1:{third.port}")
        wait_until(lambda: roles(first).get(3) == "follower", "an emptied one is in again")
        wait_until(
            lambda: 'dfs_group_lag{namenode="3"}' in requests.get(f"{third.url}/metrics", timeout=DEADLINE_S).text,
            "it has heard of that itself",
        )
        client.remove_namenode(2)  # which led, unless it took too long to hear of the others
        client.remove_namenode(3)
        assert [(one.id, one.role, one.lag) for one in client.namenodes()] == [(1, "leader", 0)]

    first.stop()
    for server in (first, second):
        del server.env["DFS_PEERS"], server.env["DFS_NODE_ID"]
        server.start()
    wait_until(lambda: not second.running(), "a folder of several is refused")
    assert "dfs namenode remove" in second.log.read_text()
    group.wait_alive()
    with group.client(first) as client:
        assert client.cat("/alone") == b"content"


def test_status_tells_whom_a_new_group_waits_for(group: Group) -> None:
    first, second, third = group.namenodes
    first.start()
    second.start()
    with group.client(first) as client:
        wait_until(lambda: "not formed yet: namenode 3 at" in client.status().metadata.detail, "it says who is missing")
        by_proxy = requests.get(f"{first.url}/cluster", headers={"X-Forwarded-For": "192.0.2.1"}, timeout=DEADLINE_S)
        assert (by_proxy.status_code, "namenode 3" in by_proxy.text) == (503, False)
        third.start()
        wait_until(lambda: client.status().metadata.state == "open", "the group has begun")


def test_no_client_sees_a_change_of_leader(group: Group) -> None:
    group.start()
    with asyncio.Runner() as runner:
        runner.run(work_through_changes(group))


async def work_through_changes(group: Group) -> None:
    places = group.url.replace("http://", "")
    vfs = VFS(places, "test", Options(1 << 20, DEADLINE_S), SYSTEM)
    vfs.attach(Silent())
    await vfs.start()
    spec = fsspec.filesystem("dfs", host=places)
    http = group.client()
    async with AsyncNameNode(places, timeout_s=DEADLINE_S) as later:

        async def mounted(name: str) -> Any:
            await vfs.mkdir(CALLER, TOP, name.encode(), 0o755)
            return await vfs.lookup(CALLER, TOP, name.encode())

        clients: dict[str, Callable[[str], Awaitable[Any]]] = {
            "http": lambda name: asyncio.to_thread(http.tee, f"/{name}", b"x"),
            "spec": lambda name: asyncio.to_thread(spec.pipe_file, f"/{name}", b"x"),
            "async": lambda name: later.tee(f"/{name}", b"x"),
            "mount": mounted,
        }
        done = dict.fromkeys(clients, 0)

        async def work(client: str) -> None:
            while True:
                await clients[client](f"{client}-{done[client]}")
                done[client] += 1

        async def all_go_on() -> None:
            aims = {client: count + 3 for client, count in done.items()}
            while any(done[client] < aim for client, aim in aims.items()):
                for task in working:
                    if task.done():
                        task.result()
                await asyncio.sleep(0.02)

        working = [asyncio.create_task(work(client)) for client in clients]
        try:
            async with asyncio.timeout(DEADLINE_S):
                for change in (Server.stop, Server.kill):
                    await asyncio.to_thread(group.wait_ready)
                    await all_go_on()
                    leader = await asyncio.to_thread(group.leader)
                    await asyncio.to_thread(change, leader)
                    await all_go_on()
                    leader.start()
        finally:
            for task in working:
                task.cancel()
            await asyncio.gather(*working, return_exceptions=True)
        names = {entry.name for entry in await later.ls("/")}
        assert {f"{client}-{number}" for client, count in done.items() for number in range(count)} <= names
    assert await vfs.close() == 0


def test_who_leads_next_stores_files_at_once(group: Group) -> None:
    """Its datanodes have yet to come: a client that does not ask again sees nothing of that."""
    group.start()
    group.wait_ready()
    leader, follower = group.leader(), group.follower()
    assert leader.stop() == 0
    assert requests.put(f"{follower.url}/fs/file", b"content", timeout=DEADLINE_S).status_code == 201


def test_whom_one_leader_has_removed_no_other_one_expects(group: Group) -> None:
    first, second, third = group.namenodes
    first.env["DFS_NEW_CLUSTER"] = "true"
    first.start()
    second.start()
    wait_until(lambda: roles(first) == {1: "leader", 2: "follower", 3: "learner"}, "the second one was taken in")
    with group.client() as client:
        assert {one.id for one in client.remove_namenode(3)} == {1, 2}
        client.transfer_leadership(2)
        third.start()
        wait_until(lambda: "dfs namenode add" in third.log.read_text(), "it says how it is taken in")
        assert {one.id for one in client.namenodes()} == {1, 2}


def test_an_emptied_member_that_is_told_to_begin_anew_begins_no_second_group(group: Group) -> None:
    group.start()
    group.wait_ready()
    emptied = group.follower()
    emptied.kill()
    shutil.rmtree(emptied.env["DFS_DB_PATH"])
    emptied.env["DFS_NEW_CLUSTER"] = "true"
    emptied.start()
    wait_until(lambda: "dfs namenode add" in emptied.log.read_text(), "it says how it is taken in")


@pytest.mark.parametrize("choose", [Group.leader, Group.follower])
def test_a_namenode_is_removed_at_its_own_address(group: Group, choose: Callable[[Group], Server]) -> None:
    group.start()
    group.wait_ready()
    removed = choose(group)
    number = int(removed.env["DFS_NODE_ID"])
    with group.client(removed) as client:
        assert {one.id for one in client.remove_namenode(number)} == {1, 2, 3} - {number}
    wait_until(lambda: not removed.running(), "it has ended")


def test_who_knows_only_the_leader_can_go_on_behind_a_transfer(group: Group) -> None:
    """That one begins anew then, and a command does not wait for a namenode that takes no connection."""
    group.start()
    leader, follower = group.leader(), group.follower()
    with group.client(leader) as client:
        client.transfer_leadership(int(follower.env["DFS_NODE_ID"]))
    metrics = requests.get(f"{leader.url}/metrics", timeout=DEADLINE_S)
    assert "X-DFS-Leader" not in metrics.headers, "the process that has led passes all on until it ends"
    assert "dfs_group_leads 0.0" in metrics.text


def test_who_watches_through_a_follower_holds_up_no_stop_of_it(group: Group) -> None:
    for server in group.namenodes:
        server.env["DFS_STOP_TIMEOUT"] = "3600"
    group.start()
    follower = group.follower()
    with requests.get(f"{follower.url}/events", stream=True, timeout=DEADLINE_S) as events:
        assert events.headers["Content-Type"] == "text/event-stream"
        os.kill(follower.pid, signal.SIGTERM)
        wait_until(lambda: not follower.running(), "it ends")
