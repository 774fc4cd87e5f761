"""Groups without a secret whose clients need tokens: their datanodes may be guests (test_guests.py)."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.config import ConfigError
from dfslib.namenode.node import NameNode
from tests.cluster.group import Group
from tests.cluster.plain_http import call
from tests.cluster.real_cluster import Server, wait_until
from tests.cluster.test_guests import DOUBT
from tests.deadline import DEADLINE_S


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    made = Group(tmp_path, 3, 1, DFS_CHECKPOINT_EVERY="1")
    yield made
    made.stop()


@pytest.fixture
def dfs(group: Group) -> Iterator[HttpNameNode]:
    """An admin's, whose token is older than the datanode."""
    for server in group.namenodes:
        server.start()
    group.wait_ready()
    with group.client(group.leader()) as anybody:
        token = anybody.create_token("/", "admin").token
    group.datanodes[0].start()
    with HttpNameNode(group.url, token=token, timeout_s=DEADLINE_S) as admin:
        wait_until(lambda: [one.state for one in admin.datanodes()] == ["alive"], "it has joined")
        yield admin


def doubting(servers: list[Server]) -> Server:
    wait_until(lambda: any(DOUBT in one.log.read_text() for one in servers), "one has heard the guest")
    return next(one for one in servers if DOUBT in one.log.read_text())


def test_old_folders_are_not_served_by_any_leader(group: Group, dfs: HttpNameNode) -> None:
    group.stop()
    for server in group.namenodes:
        shutil.copytree(server.env["DFS_DB_PATH"], server.env["DFS_DB_PATH"] + "-old")
    for server in group.servers:
        server.start()
    dfs.mkdir("/later")
    made = time.time()
    wait_until(lambda: (dfs.status().metadata.copied_until or 0) > made, "the datanode has it")
    group.stop()
    for server in group.namenodes:
        server.env["DFS_DB_PATH"] += "-old"
    for server in group.servers:
        server.start()
    left = list(group.namenodes)
    for _ in range(2):
        leader = doubting(left)
        assert call(leader.url, "GET", "/healthz").status == 503
        leader.kill()
        left.remove(leader)


def test_who_follows_a_leader_that_has_served_waits_for_no_datanode(group: Group, dfs: HttpNameNode) -> None:
    group.datanodes[0].kill()
    dfs.mkdir("/before")
    leader = next(one.id for one in dfs.namenodes() if one.role == "leader")
    assert leader is not None
    group.namenodes[leader - 1].kill()
    assert [entry.name for entry in dfs.ls("/")] == ["before"]


def test_who_is_refused_a_token_is_told_how_to_come_by_one(group: Group) -> None:
    group.start()
    token = ""
    with HttpNameNode(group.follower().url, token=lambda: token) as far, group.client(group.leader()) as near:
        with pytest.raises(PermissionError, match="--data-dir"):
            far.tokens()
        token = near.create_token("/", "admin").token
        assert len(far.tokens()) == 1


def test_approvals_with_a_database_take_a_secret(tmp_path: Path) -> None:
    """Else whoever leads next knows no datanode's key, and gives one to anybody who names its id."""
    env = {"DFS_DB_PATH": str(tmp_path / "name"), "DFS_LOG_URL": "redis://127.0.0.1:1/0", "DFS_JOIN": "approve"}
    with pytest.raises(ConfigError, match="DFS_SECRET_FILE"):
        NameNode.from_env(env)
    (tmp_path / "secret").write_text("s" * 32)
    NameNode.from_env(env | {"DFS_SECRET_FILE": str(tmp_path / "secret")})
    NameNode.from_env(env | {"DFS_INSECURE": "true"})
