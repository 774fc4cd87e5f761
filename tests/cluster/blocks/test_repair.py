"""Damaged replicas, and cancelled drains. For the timing, see tests/simulation/blocks/test_repair.py."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, Server, wait_until


def block_files(server: Server) -> dict[str, Path]:
    blocks = Path(server.env["DFS_FS_ROOT"]) / "blocks"
    return {path.name: path for path in blocks.rglob("*") if path.is_file()}


def status(cluster: Cluster) -> Any:
    return call(cluster.url, "GET", "/cluster").json()


def test_a_damaged_copy_is_replaced(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    data = random.Random(5).randbytes(300_000)
    call(cluster.url, "PUT", "/fs/rot", data)
    victim = cluster.datanodes[1]
    name, path = next(iter(block_files(victim).items()))
    with path.open("r+b") as file:
        file.seek(1000)
        byte = file.read(1)
        file.seek(1000)
        file.write(bytes([byte[0] ^ 1]))
    location = call(cluster.url, "GET", "/fs/rot?redirect=false").json()["location"]
    for server in cluster.datanodes:
        assert call(server.url, "GET", "/" + location.split("/", 3)[3]).body == data
    good = block_files(cluster.datanodes[0])[name].read_bytes()
    replaced = Path(victim.env["DFS_FS_ROOT"]) / "blocks"
    wait_until(
        lambda: (
            [p.stat().st_size for p in replaced.rglob(name)] == [len(good)]
            and next(replaced.rglob(name)).read_bytes()[: len(data)] == data
        ),
        "the copy is good again",
    )
    assert list((Path(victim.env["DFS_FS_ROOT"]) / "quarantine").iterdir())
    wait_until(lambda: call(cluster.url, "GET", "/cluster/fsck").json()["healthy"], "the namenode knows")


def test_a_drain_can_be_taken_back(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(2)
    node = status(cluster)["nodes"][0]["id"]
    call(cluster.url, "POST", f"/cluster/drain?node={node[:8]}&force=true")
    assert status(cluster)["nodes"][0]["state"] == "draining"
    call(cluster.url, "POST", f"/cluster/drain?node={node[:8]}&cancel=true")
    assert status(cluster)["nodes"][0]["state"] == "alive"
    assert call(cluster.url, "POST", "/cluster/drain?node=nonsense").error == "ENOENT"
    for short in ("drain", "forget"):
        assert call(cluster.url, "POST", f"/cluster/{short}?node={node[:7]}").error == "EINVAL"
