"""A datanode's folder is emptied, unmounted or copied while the datanode runs."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import Server, free_ports, wait_until
from tests.deadline import DEADLINE_S

DATA = os.urandom(1 << 20)


def root_of(server):
    return Path(server.env["DFS_FS_ROOT"])


def has_blocks(server):
    return any(root_of(server).glob("blocks/*/*"))


def last_words(server):
    assert server.process.wait(DEADLINE_S) == 1
    return server.log.read_text().splitlines()[-1]


def test_an_emptied_folder_stops_the_datanode_and_is_refilled(make_cluster):
    cluster = make_cluster(3)
    server = cluster.datanodes[0]
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_bytes("/one", DATA)
        wait_until(lambda: has_blocks(server), "it has the block")
        subprocess.run(["find", root_of(server), "-mindepth", "1", "-delete"], check=False)
        dfs.write_bytes("/two", DATA)
        assert "was emptied" in last_words(server)
        server.start()
        wait_until(lambda: len(list(root_of(server).glob("blocks/*/*"))) == 2, "it is refilled")


def test_the_replicas_in_a_lost_folder_stop_counting_at_once(make_cluster):
    cluster = make_cluster(3, DFS_SUSPECT_AFTER="50")
    server = cluster.datanodes[0]
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_bytes("/one", DATA)
        wait_until(lambda: has_blocks(server) and dfs.status().health.state == "ok", "it has the block")
        root_of(server).rename(f"{root_of(server)}.gone")
        assert "was emptied" in last_words(server)
        assert "blocks_under_replicated" in [finding.code for finding in dfs.status().health.findings]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount")
@pytest.mark.parametrize("below", ["", "volume"])
def test_nothing_is_written_to_the_bare_mount_point(make_cluster, tmp_path, below):
    cluster, point = make_cluster(2), tmp_path / "my disk"
    (port,) = free_ports(1)
    own = {"DFS_FS_ROOT": str(point / below), "DFS_PORT": str(port), "XDG_STATE_HOME": str(tmp_path / "state")}
    server = Server("disk", cluster.folder, cluster.datanodes[0].env | own)
    cluster.datanodes.append(server)
    point.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", point]
    subprocess.run(mount, check=True)
    try:
        server.start()
        cluster.wait_alive()
        subprocess.run(["umount", "--lazy", point], check=True)
        with HttpNameNode(cluster.url) as dfs:
            dfs.write_bytes("/file", DATA)
        assert "unmounted" in last_words(server)
        server.start()
        assert f"nothing is mounted at {point}" in last_words(server)
        assert not list(point.iterdir())
        subprocess.run(mount, check=True)
        server.start()
        wait_until(lambda: has_blocks(server), "the new disk is filled")
        assert server.stop() == 0
    finally:
        subprocess.run(["umount", "--lazy", point], check=False)


def test_a_copy_of_a_running_datanode_is_refused_also_while_the_original_restarts(make_cluster, tmp_path):
    cluster = make_cluster(1)
    (original,), (port,) = cluster.datanodes, free_ports(1)
    subprocess.run(["cp", "-a", root_of(original), tmp_path / "copy"], check=False)  # files may come and go
    own = {"DFS_FS_ROOT": str(tmp_path / "copy"), "DFS_PORT": str(port)}
    copy = Server("copy", cluster.folder, original.env | own)
    cluster.datanodes.append(copy)
    copy.start()
    assert f"runs at {original.url}/, with another copy" in last_words(copy)
    assert original.stop() == 0
    copy.start()
    assert "another copy" in last_words(copy)
    original.start()
    cluster.wait_alive(1)
    assert original.stop() == 0
    shutil.rmtree(root_of(copy))
    shutil.copytree(root_of(original), root_of(copy))
    copy.start()
    cluster.wait_alive(1)
