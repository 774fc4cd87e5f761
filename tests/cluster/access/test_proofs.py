"""No good copy is deleted for one that is not there, whoever says that he has it; and copies that are too many go."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.cluster.harness.leave import leaves
from tests.cluster.harness.liar import Liar
from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import AT_ONCE, Cluster, MakeCluster, Server, wait_until

FILES = {f"/fs/f{number}": b"%d " % number * 50_000 for number in range(12)}


def put_all(cluster: Cluster) -> None:
    for path, data in FILES.items():
        assert call(cluster.url, "PUT", path, data).status == 201


def copies(cluster: Cluster) -> list[str]:
    """Of all blocks on all real datanodes, by their names."""
    return sorted(path.name for server in cluster.datanodes for path in paths(server))


def paths(server: Server) -> list[Path]:
    return list(Path(server.env["DFS_FS_ROOT"]).glob("blocks/*/*"))


def holders(cluster: Cluster) -> set[str]:
    """Where the namenode believes blocks to be."""
    found: set[str] = set()
    for path in FILES:
        ino = call(cluster.url, "HEAD", path).headers["x-dfs-inode"]
        for block in call(cluster.url, "GET", f"/cluster/copies/{ino}").json()["blocks"]:
            found.update(url.rstrip("/") for url in block["urls"])
    return found


@pytest.mark.parametrize("proof", ["", "ab" * 16], ids=["without proofs", "with proofs that agree"])
def test_four_datanodes_that_lie_cost_no_copy(make_cluster: MakeCluster, proof: str) -> None:
    cluster = make_cluster(3, DFS_REPLICATION="2", DFS_GARBAGE_DELAY="1", DFS_AUTO_SNAPSHOTS="false", **AT_ONCE)
    put_all(cluster)
    before = copies(cluster)
    assert len(before) == 2 * len(FILES)
    with contextlib.ExitStack() as stack:
        liars = [Liar(cluster.url, f"127.0.1.{number}", proof=proof) for number in range(1, 5)]
        for liar in liars:
            stack.callback(liar.close)
            liar.start({int(name, 16) for name in before})
        cluster.wait_alive(7)
        wait_until(lambda: holders(cluster) <= set(cluster.datanode_urls), "nobody believes them any more")
        assert copies(cluster) == before
    for path, data in FILES.items():
        assert read_file(cluster.url, path).body == data


def test_copies_that_are_too_many_go_when_the_others_have_shown_theirs(make_cluster: MakeCluster) -> None:
    """Of files that are to have fewer, while one datanode has lost a copy and does not know."""
    cluster = make_cluster(3, **AT_ONCE)
    put_all(cluster)
    wait_until(lambda: len(copies(cluster)) == 3 * len(FILES), "each datanode has all")
    damaged = paths(cluster.datanodes[0])[0]
    data = damaged.read_bytes()
    damaged.write_bytes(bytes(len(data) - 1000) + data[-1000:])
    for path in FILES:
        assert call(cluster.url, "POST", f"{path}?op=setxattr&name=user.dfs.replication", b"2").status == 200
    wait_until(lambda: len(copies(cluster)) == 2 * len(FILES), "two copies of each are left")
    wait_until(lambda: call(cluster.url, "GET", "/cluster/fsck").json()["healthy"], "the namenode knows")
    for path, content in FILES.items():
        assert read_file(cluster.url, path).body == content


def test_a_copy_that_nobody_had_ordered_deleted_is_missed_and_made_again(make_cluster: MakeCluster) -> None:
    """Who has a datanode's key can delete there; the namenode hears of it from the datanode itself."""
    cluster = make_cluster(2, **AT_ONCE)
    call(cluster.url, "PUT", "/fs/f", b"data")
    server = cluster.datanodes[0]
    (path,) = paths(server)
    assert call(server.url, "DELETE", f"/blocks/{path.name}", b"", **leaves(server)).status == 204
    wait_until(path.exists, "it is copied again")
    assert f"block deleted by HTTP request block={path.name}" in server.log.read_text()
    assert "repair planned short=1" in cluster.namenode.log.read_text()
