"""A server is stopped after its disk has failed: it ends without a traceback, and nothing acknowledged is lost."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from http_client import HttpNameNode
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import Cluster
from tests.contract.databases import RedisServer
from tests.deadline import DEADLINE_S
from tests.faults.small_disk import AVAILABLE, SmallDisk

pytestmark = pytest.mark.skipif(not AVAILABLE, reason="needs root and mkfs.ext4")
DATA = b"acknowledged" * 100_000


def fail_and_stop(disks: list[SmallDisk]) -> None:
    """One after the other; the disks work again afterwards."""
    for disk in disks:
        disk.fail()
        disk.server.stop()
        disk.mend()
    for disk in disks:
        logged = disk.server.log.read_text()
        assert "/dfslib/" not in logged, logged


def test_a_namenode_alone_and_its_datanode(tmp_path: Path) -> None:
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, 1)
        disks = [stack.enter_context(closing(SmallDisk(server, tmp_path))) for server in cluster.servers]
        stack.callback(cluster.stop)
        cluster.start()
        with HttpNameNode(cluster.url, timeout_s=DEADLINE_S) as dfs:
            dfs.tee("/file", DATA)
            fail_and_stop(disks)
            cluster.start()
            assert dfs.cat("/file") == DATA


@pytest.mark.parametrize("log", ["raft", "redis"])
def test_a_leader_and_its_followers(tmp_path: Path, log: str) -> None:
    with ExitStack() as stack:
        url = ""
        if log == "redis":
            database = RedisServer(tmp_path / "database")
            stack.callback(database.remove)
            stack.callback(database.stop)
            url = database.url
        group = Group(tmp_path, datanodes=1, log_url=url)
        disks = [stack.enter_context(closing(SmallDisk(server, tmp_path))) for server in group.namenodes]
        stack.callback(group.stop)
        group.start()
        group.wait_ready()
        with group.client() as dfs:
            dfs.tee("/file", DATA)
            leader = group.leader()
            fail_and_stop(sorted(disks, key=lambda disk: disk.server is not leader))
            for server in group.namenodes:
                server.start()
            group.wait_alive()
            assert dfs.cat("/file") == DATA
