"""Only a datanode that was let in can make the namenode give up its metadata."""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

import msgspec

from dfslib.client.namenode import HttpNameNode
from dfslib.wire import routes
from tests.cluster.access.test_node_standing import node
from tests.cluster.access.test_strangers import JOIN
from tests.cluster.harness.plain_http import Answer, call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.cluster.harness.stranger import Stranger

DOUBT = "not a verified datanode"


def admin_of(cluster: Cluster) -> HttpNameNode:
    with HttpNameNode(cluster.url) as anybody:
        return HttpNameNode(cluster.url, token=anybody.create_token("/", "admin").token)


def join(stranger: Stranger, cluster_id: str, **claims: object) -> Answer:
    fields = {"node_id": stranger.node, "cluster_id": cluster_id, **JOIN, **claims}
    return stranger.ask("POST", routes.CLUSTER_JOIN, msgspec.json.encode(fields))


def restart(cluster: Cluster) -> None:
    def serves() -> bool:
        with suppress(OSError):
            return call(cluster.url, "GET", "/healthz").status == 200
        return False

    cluster.namenode.stop()
    cluster.namenode.start()
    wait_until(serves, "it serves")


def test_who_would_have_to_wait_has_no_say(make_cluster: MakeCluster) -> None:
    """He has fetched a key before the cluster was closed."""
    cluster = make_cluster(1)
    cluster_id = call(cluster.url, "GET", "/cluster").json()["cluster_id"]
    stranger = Stranger(cluster.url, "f" * 32)
    assert stranger.enrol().status == 200
    cluster.namenode.env["DFS_JOIN"] = "approve"
    restart(cluster)
    assert DOUBT in join(stranger, cluster_id, epoch=900_000).json()["message"]
    assert call(cluster.url, "GET", "/fs/").status == 200


def test_who_was_approved_is_believed_by_a_folder_from_before(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(0, DFS_JOIN="approve")
    namenode, folder = cluster.namenode, Path(cluster.namenode.env["DFS_DB_PATH"])
    cluster_id = call(cluster.url, "GET", "/cluster").json()["cluster_id"]
    namenode.stop()
    shutil.copytree(folder, tmp_path / "old")
    restart(cluster)
    approved = Stranger(cluster.url, "f" * 32)
    assert approved.enrol().error == "EUNPROVEN"
    node(cluster, "approve", approved.node)
    assert approved.enrol().status == 200
    namenode.env["DFS_DB_PATH"] = str(tmp_path / "old")
    restart(cluster)
    assert "restored on another namenode" in join(approved, cluster_id, epoch=1).json()["message"]


def test_an_old_folder_is_replaced_by_what_approved_datanodes_have(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(0)
    namenode, folder = cluster.namenode, Path(cluster.namenode.env["DFS_DB_PATH"])
    del namenode.env["DFS_NEW_CLUSTER"]
    with admin_of(cluster) as dfs:
        for server in Cluster(cluster.folder, 2).datanodes:
            server.env |= {"DFS_NAMENODE_URL": cluster.url, "DFS_TOKEN": dfs.create_token("/", "admin").token}
            cluster.datanodes.append(server)
            server.start()
        wait_until(lambda: [one.state for one in dfs.datanodes()] == ["alive"] * 2, "they have joined")
        namenode.stop()
        shutil.copytree(folder, tmp_path / "old")
        restart(cluster)
        dfs.write_bytes("/later", b"kept")
        namenode.stop()
        shutil.rmtree(folder)
        shutil.copytree(tmp_path / "old", folder)
        namenode.start()
        wait_until(lambda: "metadata restored" in namenode.log.read_text(), "it has restored the newer metadata")
        assert dfs.read_bytes("/later") == b"kept"
