"""`-o data_url` reaches all datanodes at one address, as a host's own routing mesh does."""

import os

from tests.cluster.harness.real_cluster import free_ports


def test_a_mount_does_not_need_the_public_url_of_the_datanodes(make_cluster, make_mount, monkeypatch):
    monkeypatch.setenv("DFS_LOCAL_SOCKET", "off")
    (closed,) = free_ports(1)
    cluster = make_cluster(3, DFS_PUBLIC_URL=f"127.0.0.1:{closed}", DFS_LOCAL_SOCKET="off")
    writer, reader = (make_mount(cluster.url, "-o", f"data_url={node.url}") for node in cluster.datanodes[:2])
    content = os.urandom(9 << 20)
    with (writer.path / "f").open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    assert (reader.path / "f").read_bytes() == content
