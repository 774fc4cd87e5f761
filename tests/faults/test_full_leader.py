"""The disk of the namenode that leads is filled: another one leads, and no call fails."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
import requests

from tests.cluster.group import Group
from tests.cluster.real_cluster import wait_until
from tests.contract.databases import RedisServer
from tests.deadline import DEADLINE_S
from tests.faults.small_disk import AVAILABLE, SmallDisk


@pytest.mark.skipif(not AVAILABLE, reason="needs root and mkfs.ext4")
@pytest.mark.parametrize("left_bytes", [64 << 10, 30 << 20])
@pytest.mark.parametrize("log", ["raft", "redis"])
def test_another_one_leads(tmp_path: Path, log: str, left_bytes: int) -> None:
    with ExitStack() as stack:
        url = ""
        if log == "redis":
            database = RedisServer(tmp_path / "database")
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
            dfs.append("/log", b"once ")
            group.leader(other_than=full)
            dfs.append("/log", b"after")
            assert dfs.cat("/log") == b"before once after"
