"""The log names whoever was refused something, and whoever ran the cluster: one line for each."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.model import ROOT, FileType
from dfslib.wire import routes, session
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, Server, wait_until
from tests.cluster.harness.stranger import Stranger


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> str:
    return make_admin(cluster)


@pytest.fixture(scope="module")
def keeper(cluster: Cluster, admin: str) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url, token=admin) as dfs:
        yield dfs


def told(server: Server, *words: str) -> str:
    """The only line of the audit that has these; it may come after the answer."""
    found: list[str] = []

    def is_told() -> bool:
        lines = [line for line in server.log.read_text().splitlines() if " dfs.audit " in line]
        found[:] = [line for line in lines if all(word in line for word in words)]
        return bool(found)

    wait_until(is_told, f"a line with {words}")
    (line,) = found
    return line.partition(" dfs.audit ")[2]


@pytest.mark.parametrize(
    ("method", "path", "outcome"),
    [
        ("GET", routes.TOKENS, "status=200"),
        ("GET", routes.CLUSTER_NODES, "status=200"),
        ("GET", routes.CLUSTER_NAMENODES, "status=200"),
        ("POST", f"{routes.CLUSTER_REVOKE}?node=none", "failed="),
        ("POST", f"{routes.CLUSTER_NAMENODES_REMOVE}?namenode=2", "failed="),
    ],
)
def test_who_runs_the_cluster(cluster: Cluster, admin: str, method: str, path: str, outcome: str) -> None:
    """Also where he only looks, or where it comes to nothing."""
    shown = {"Authorization": f"Bearer {admin}", "X_DFS_Request_Id": f"run{path}"}
    assert (call(cluster.url, method, path, None, **shown).status == 200) == ("200" in outcome)
    line = told(cluster.namenode, f"request='run{path}'" if "=" in path else f"request=run{path} ")
    assert line.startswith(f"administration who={admin[4:12]} method={method} ")
    assert outcome in line


def test_pages_of_other_sites(cluster: Cluster, keeper: HttpNameNode) -> None:
    for server in (cluster.namenode, cluster.datanodes[0]):
        shown = {"Origin": "https://evil.example", "X_DFS_Request_Id": "page"}
        assert call(server.url, "POST", "/sync", b"", **shown).status == 403
        assert "a page of another site" in told(server, "request=page ")


def test_somebody_at_a_datanode(cluster: Cluster, keeper: HttpNameNode) -> None:
    """What he shows may be good for something else."""
    path = f"/files/1/1/f?{routes.PASS}=1234.abc&download"
    assert call(cluster.datanode_urls[0], "GET", path, None, X_DFS_Request_Id="pass").status == 403
    line = told(cluster.datanodes[0], "request=pass ")
    assert line.startswith("refused who=anybody method=GET path='/files/1/1/f?pass=...&download' address=127.0.0.1")


def test_who_pretends_to_be_a_datanode(cluster: Cluster, keeper: HttpNameNode) -> None:
    """Once a minute: one that waits to be let in asks every few seconds. One that has to learn for whom it signs is
    no news."""
    node = keeper.datanodes()[0].id
    for _ in range(3):
        impostor = Stranger(cluster.url, node, b"k" * 32, "a" * 16)
        assert impostor.ask("POST", routes.CLUSTER_HEARTBEAT, b"{}").status == 403
    told(cluster.namenode, "refused", routes.CLUSTER_HEARTBEAT)
    assert routes.CLUSTER_LAYOUT not in cluster.namenode.log.read_text(), "which they have asked, to learn it"


def test_a_mount(cluster: Cluster, keeper: HttpNameNode) -> None:
    token = keeper.create_token(rights="ro").token

    async def ask() -> None:
        mount = Client(cluster.url, token)
        await mount.connect()
        assert await mount(session.Create(ROOT, b"new", FileType.FILE, 0o644, 0, 0)) == "EACCES"
        await mount.close()

    asyncio.run(ask())
    line = told(cluster.namenode, f"refused who={token[4:12]} operation=Create inode=1 name=new ")
    assert "mount=test address=127.0.0.1" in line


def test_who_offers_a_folder(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(0)
    exporter = Exporter(cluster, "/machines/alice")
    exporter.start()
    assert told(cluster.namenode, "exported ").endswith("paths=/machines/alice")
    exporter.stop()
