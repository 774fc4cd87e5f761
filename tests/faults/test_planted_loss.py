"""What a trial looks at in the end tells of a loss that no cluster can notice: all of it is set back at once."""

from __future__ import annotations

import shutil

import pytest

from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, MakeCluster
from tests.faults.checker import Client, Violation
from tests.faults.trial import check_everything


def stop(cluster: Cluster) -> None:
    for server in cluster.servers:
        assert server.stop() == 0


def test_all_folders_from_an_old_backup(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, DFS_GARBAGE_DELAY="1")
    client = Client(0, HttpNameNode(cluster.url), 1)
    for _ in range(30):
        client.step()
    check_everything(cluster, [client])
    stop(cluster)
    names = ["namenode", "data1"]
    for name in names:
        shutil.copytree(cluster.folder / name, cluster.folder / f"{name}.old")
    cluster.start()
    for _ in range(30):
        client.step()
    stop(cluster)
    for name in names:
        shutil.rmtree(cluster.folder / name)
        (cluster.folder / f"{name}.old").rename(cluster.folder / name)
    cluster.start()
    with pytest.raises(Violation):
        check_everything(cluster, [client])
