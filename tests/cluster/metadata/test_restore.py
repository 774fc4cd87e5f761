"""The namenode's folder is lost: an empty namenode restores the metadata from the datanodes' copies. Most of what can
happen then is in tests/simulation/metadata/test_restore.py."""

from __future__ import annotations

import shutil
import time

import requests

from dfslib.wire.messages import ClusterBody, MetadataBody, decode
from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S


def metadata(cluster: Cluster) -> MetadataBody:
    return decode(requests.get(f"{cluster.url}cluster", timeout=DEADLINE_S).content, ClusterBody).metadata


def detail(cluster: Cluster) -> str:
    """What it waits for; nothing while it does not answer."""
    return metadata(cluster).detail if cluster.alive() >= 0 else ""


def all_alive_have_copies(cluster: Cluster) -> bool:
    """The number of the living can still fall: a datanode that was killed between two heartbeats counts as alive until
    its silence is long enough."""
    metrics = requests.get(f"{cluster.url}metrics", timeout=DEADLINE_S).text
    return f"\ndfs_metadata_copies {float(cluster.alive())}\n" in metrics


def wait_copied(cluster: Cluster) -> None:
    """Until all that was done before now is on each of the datanodes."""
    now = time.time()
    logged = metadata(cluster).logged or 0
    wait_until(lambda: (metadata(cluster).copied_until or 0) > now, "the metadata is copied")
    wait_until(lambda: (metadata(cluster).stored or 0) >= logged, "LMDB has it, too")
    wait_until(lambda: all_alive_have_copies(cluster), "all have it")


def lose_namenode(cluster: Cluster) -> None:
    cluster.namenode.kill()
    shutil.rmtree(cluster.folder / "namenode")
    cluster.namenode.env.pop("DFS_NEW_CLUSTER", None)


def put(cluster: Cluster, path: str, data: bytes) -> None:
    assert call(cluster.url, "PUT", f"/fs{path}?parents=true", data).status in (200, 201)


def wait_open(cluster: Cluster) -> None:
    wait_until(lambda: cluster.namenode.running(), "the namenode runs")
    cluster.wait_alive()
    assert metadata(cluster).state == "open"


def test_the_old_folder_comes_back_after_a_restore(make_cluster: MakeCluster) -> None:
    """As a swarm does that moves the namenode to another host, and back."""
    cluster = make_cluster(3, DFS_CHECKPOINT_EVERY="1")
    put(cluster, "/before", b"before")
    wait_copied(cluster)
    cluster.namenode.kill()
    old = cluster.folder / "namenode.old"
    shutil.move(cluster.folder / "namenode", old)
    cluster.namenode.env.pop("DFS_NEW_CLUSTER", None)
    cluster.namenode.start()
    wait_open(cluster)
    put(cluster, "/after", b"after")
    wait_copied(cluster)
    cluster.namenode.kill()
    shutil.rmtree(cluster.folder / "namenode")
    shutil.move(old, cluster.folder / "namenode")
    cluster.namenode.env["DFS_NEW_CLUSTER"] = "true"  # may well be left over: there is a cluster to be restored
    cluster.namenode.start()
    pid = cluster.namenode.pid
    aside = cluster.folder / "namenode"
    wait_until(lambda: list(aside.glob("outdated-*.checkpoint")), "the old metadata is set aside")
    wait_open(cluster)
    assert cluster.namenode.pid == pid
    assert read_file(cluster.url, "/fs/before").body == b"before"
    assert read_file(cluster.url, "/fs/after").body == b"after"
    assert cluster.namenode.stop() == 0


def test_new_cluster_refuses_the_volumes_of_the_old_one(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, DFS_CHECKPOINT_EVERY="1")
    wait_copied(cluster)
    lose_namenode(cluster)
    cluster.namenode.env["DFS_NEW_CLUSTER"] = "true"
    cluster.namenode.start()
    wait_until(lambda: not cluster.datanodes[0].running(), "the datanode refuses the new cluster")
    assert metadata(cluster).state == "open"
    assert "belongs to cluster" in cluster.logs()
