"""What programs read and write on a mount is counted, though it never passes the namenode."""

from __future__ import annotations

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import wait_until
from tests.mount.real_mount import run

SIZE = 4 << 20


def test_a_mount_reports_its_bytes(make_cluster, make_mount):
    cluster = make_cluster(1)
    mount = make_mount(cluster.url)
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_bytes("/in", b"x" * SIZE)
        run("cat in | cat > out", mount.path)

        def counted():
            return [(row.read_bytes, row.written_bytes, row.token) for row in dfs.traffic().mounts]

        wait_until(lambda: counted() == [(SIZE, SIZE, "anonymous")], "the mount has reported")
        traffic = dfs.traffic()
    assert 0 < traffic.mounts[0].requests < traffic.tokens[0].requests
    assert (traffic.tokens[0].read_bytes, traffic.tokens[0].written_bytes) == (SIZE, 2 * SIZE)
