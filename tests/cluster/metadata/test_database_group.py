"""Namenodes that share a database: each may go, and its folder with it."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
import requests

from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import Server, free_ports, wait_until
from tests.contract.databases import PostgresServer, RedisServer, listens
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.database


@pytest.fixture
def database(tmp_path: Path) -> Iterator[RedisServer]:
    made = RedisServer(tmp_path / "database")
    yield made
    made.stop()


@pytest.fixture
def group(tmp_path: Path, database: RedisServer) -> Iterator[Group]:
    made = Group(tmp_path, namenodes=2, datanodes=1, log_url=database.url)
    try:
        made.start()
        yield made
    finally:
        made.stop()
        print(made.logs())


def test_what_was_acknowledged_survives_each_leader_and_its_folder(group: Group) -> None:
    written: dict[str, bytes] = {}
    for turn in range(3):
        leader = group.leader()
        with group.client() as dfs:
            for number in range(5):
                written[f"/{turn}-{number}"] = content = b"%d %d" % (turn, number)
                dfs.tee(f"/{turn}-{number}", content)
            leader.kill()
            shutil.rmtree(leader.env["DFS_DB_PATH"])
            written[f"/after-{turn}"] = b"at once"
            dfs.tee(f"/after-{turn}", b"at once")
        leader.start()
    for server in group.namenodes:
        with group.client(server) as dfs:
            assert {f"/{entry.name}": dfs.cat(f"/{entry.name}") for entry in dfs.ls("/")} == written


def wait_until_copied(group: Group) -> None:
    written_s = time.time()
    copied = f"{group.leader().url}/cluster"
    wait_until(
        lambda: (requests.get(copied, timeout=5).json()["metadata"]["copied_until"] or 0) > written_s, "it is copied"
    )


def test_without_database_and_folders_the_datanodes_have_a_copy(group: Group, database: RedisServer) -> None:
    with group.client() as dfs:
        dfs.tee("/kept", b"by datanodes")
    wait_until_copied(group)
    for server in group.namenodes:
        server.kill()
        shutil.rmtree(server.env["DFS_DB_PATH"])
    with redis.Redis.from_url(database.url) as emptied:
        emptied.flushdb()
    restored = group.namenodes[0]
    restored.env["DFS_LOG_BEGIN_ANEW"] = "1"
    restored.start()
    with group.client(restored) as dfs:
        assert dfs.cat("/kept") == b"by datanodes"


def put_an_older_database_back(group: Group, database: RedisServer) -> None:
    """Only the datanode knows of `/new` then, and no node runs."""
    with group.client() as dfs:
        dfs.tee("/old", b"old")
        database.stop()
        older = database.copy()
        database.start()
        dfs.tee("/new", b"new")
    wait_until_copied(group)
    for server in group.servers:
        server.kill()
    for server in group.namenodes:
        shutil.rmtree(server.env["DFS_DB_PATH"])
    database.stop()
    database.put_back(older)
    database.start()


def wait_until_it_doubts(server: Server) -> None:
    def has_decided() -> bool:
        answer = requests.get(f"{server.url}/fs/new", timeout=DEADLINE_S)
        assert answer.status_code == 503
        return "may be an old copy" in answer.text

    wait_until(lambda: listens(server.port) and has_decided(), "it waits for its datanode")


def test_an_older_database_is_not_served_where_no_folder_knows_better(group: Group, database: RedisServer) -> None:
    put_an_older_database_back(group, database)
    first = group.namenodes[0]
    first.start()
    wait_until_it_doubts(first)
    group.datanodes[0].start()
    with group.client(first) as dfs:
        assert dfs.cat("/new") == b"new"


def test_who_has_followed_a_leader_in_doubt_doubts_too(group: Group, database: RedisServer) -> None:
    put_an_older_database_back(group, database)
    first, second = group.namenodes
    for server in (first, second):
        server.start()
        wait_until_it_doubts(server)
    with redis.Redis.from_url(database.url) as client:
        for _ in range(3):  # the leader renews its lease between them
            client.delete("dfs:standbys")
            wait_until(lambda: client.exists("dfs:standbys"), "the second one has looked again")
    first.kill()
    wait_until_it_doubts(second)
    group.datanodes[0].start()
    with group.client(second) as dfs:
        assert dfs.cat("/new") == b"new"


def test_who_has_followed_a_leader_takes_over_without_datanodes(group: Group) -> None:
    group.wait_ready()
    leader, follower = group.leader(), group.follower()
    with group.client() as dfs:
        dfs.mkdir("/made")
        wait_until(lambda: [one.lag for one in dfs.namenodes()] == [0, 0], "the other one has read that")
    group.datanodes[0].kill()
    leader.kill()
    with group.client(follower) as dfs:
        assert dfs.stat("/made").is_dir


def refusal_of(server: Server) -> str:
    server.start()
    wait_until(lambda: not server.running(), "it ends")
    return server.log.read_text().splitlines()[-1]


def test_a_folder_leaves_its_database_only_by_an_operators_word(group: Group) -> None:
    with group.client() as dfs:
        dfs.tee("/kept", b"content")
    leader = group.leader()
    group.follower().stop()
    leader.stop()
    del leader.env["DFS_LOG_URL"]
    alone = leader.env
    for settings in ({"DFS_NODE_ID": "1", "DFS_PEERS": f"1@127.0.0.1:{leader.port}"}, {}):
        leader.env = alone | settings
        assert "start this namenode with DFS_LOG_URL" in refusal_of(leader)
    (Path(alone["DFS_DB_PATH"]) / "shared-log").unlink()
    leader.start()
    with group.client(leader) as dfs:
        assert dfs.cat("/kept") == b"content"


def test_a_folder_of_a_group_with_peers_joins_no_database(tmp_path: Path, database: RedisServer) -> None:
    group = Group(tmp_path)
    try:
        group.start()
        member = group.leader()
        member.kill()
        member.env |= {"DFS_NODE_ID": "", "DFS_PEERS": "", "DFS_LOG_URL": database.url}
        assert "belongs to a group" in refusal_of(member)
    finally:
        group.stop()


def test_a_namenode_finds_its_address_with_several_hosts_of_a_postgresql(tmp_path: Path) -> None:
    with ExitStack() as stack:
        database = PostgresServer(tmp_path / "database")
        stack.callback(database.remove)
        stack.callback(database.stop)
        url = database.url.replace("@", f"@127.0.0.1:{free_ports(1)[0]},")
        group = Group(tmp_path, namenodes=1, log_url=url, DFS_AUTH="open", DFS_JOIN="open")
        stack.callback(group.stop)
        (server,) = group.namenodes
        host = server.env.pop("DFS_HOST")
        server.start()
        server.env["DFS_HOST"] = host
        with group.client() as dfs:
            dfs.mkdir("/made")
