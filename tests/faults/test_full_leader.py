"""The disk of the namenode that leads is filled: another one leads."""

from __future__ import annotations

import errno
from contextlib import ExitStack
from pathlib import Path

import pytest
import requests

from http_client import HttpNameNode
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import wait_until
from tests.contract.databases import PostgresServer, RedisServer
from tests.deadline import DEADLINE_S
from tests.faults.small_disk import AVAILABLE, SmallDisk


def appends(dfs: HttpNameNode, data: bytes) -> bool:
    """On a busy machine the others may tell of their room too late for the first change."""
    try:
        dfs.append("/log", data)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return False
    return True


@pytest.mark.skipif(not AVAILABLE, reason="needs root and mkfs.ext4")
@pytest.mark.parametrize("left_bytes", [64 << 10, 30 << 20])
@pytest.mark.parametrize("log", ["raft", "redis", "postgres"])
def test_another_one_leads(tmp_path: Path, log: str, left_bytes: int) -> None:
    with ExitStack() as stack:
        url = ""
        if log != "raft":
            database = (RedisServer if log == "redis" else PostgresServer)(tmp_path / "database")
            stack.callback(database.remove)
            stack.callback(database.stop)
            url = database.url
        group = Group(tmp_path, log_url=url)
        disks = {}
        for server in group.namenodes:
            disks[server] = SmallDisk(server, tmp_path)
            stack.callback(disks[server].close)
        stack.callback(lambda: print(group.logs()))
        stack.callback(group.stop)
        group.start()
        group.wait_ready()
        full = group.leader()
        listing = f"{full.url}/cluster/namenodes"
        wait_until(lambda: len(requests.get(listing, timeout=DEADLINE_S).json()["namenodes"]) == 3, "it knows of all")
        with group.client() as dfs:
            dfs.tee("/log", b"before ")
            disks[full].fill(left_bytes)
            wait_until(lambda: appends(dfs, b"once "), "a change is taken")
            group.leader(other_than=full)
            dfs.append("/log", b"after")
            assert dfs.cat("/log") == b"before once after"
