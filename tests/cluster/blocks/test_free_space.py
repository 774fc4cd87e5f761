"""On real small disks: `df` says what fits, and deleting a file frees its space without the garbage delay."""

from __future__ import annotations

import errno
import os
import subprocess
from itertools import count

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small file system")
MIB = 1 << 20
RESERVE_MIB = 4


@pytest.fixture
def on_disks(tmp_path):
    """Start a cluster. Each disk is given as (MiB, number of datanodes on it)."""
    points, clusters = [], []

    def start(disks, **settings):
        cluster = Cluster(tmp_path, sum(nodes for _, nodes in disks), DFS_GARBAGE_DELAY="3600", **settings)
        servers = iter(cluster.datanodes)
        for number, (mib, nodes) in enumerate(disks):
            point = tmp_path / f"disk{number}"
            point.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib + RESERVE_MIB}m", "tmpfs", point], check=True)
            points.append(point)
            for _, server in zip(range(nodes), servers, strict=False):
                server.env["DFS_FS_ROOT"] = str(point / server.name)
                server.env["DFS_RESERVED_SPACE"] = f"{RESERVE_MIB}MiB"
                server.env["DFS_FAILURE_DOMAIN"] = point.name
        clusters.append(cluster)
        cluster.start()
        return cluster

    yield start
    for cluster in clusters:
        cluster.stop()
    for point in points:
        subprocess.run(["umount", "--lazy", point], check=True)


def fill(dfs, files=0):
    """Add files of 1 MiB to the `files` that exist until one is refused; return how many there are."""
    for number in count(files):
        try:
            dfs.write_bytes(f"/fill{number}", bytes([1]) * MIB)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            return number
    raise AssertionError


@pytest.mark.parametrize(
    ("disks", "settings", "mib"),
    [
        ([(90, 3)], {}, 30),
        ([(20, 1), (60, 1), (90, 1)], {}, 60),
        ([(20, 1), (60, 1), (90, 1)], {"DFS_MIN_REPLICAS": "3"}, 20),
        ([(40, 1), (40, 1), (40, 1)], {"DFS_REPLICATION": "2"}, 60),
        ([(20, 1), (20, 1), (90, 1)], {"DFS_REPLICATION": "2"}, 40),
    ],
)
def test_df_says_what_fits(on_disks, disks, settings, mib):
    with HttpNameNode(on_disks(disks, **settings).url) as dfs:
        usage = dfs.df()
        assert usage.capacity == sum(size + RESERVE_MIB for size, _ in disks) * MIB
        assert usage.available / MIB == pytest.approx(mib, rel=0.05)
        assert fill(dfs) == pytest.approx(mib, rel=0.15)
        wait_until(lambda: dfs.df().available < 3 * MIB, "df shows that little is left")


def test_a_full_cluster_frees_deleted_files_except_those_being_downloaded(on_disks):
    cluster = on_disks([(80, 1), (80, 1)], DFS_REPLICATION="1", DFS_AUTO_SNAPSHOTS="false")
    data = os.urandom(100 * MIB)
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_bytes("/big", b"")
        for start in range(0, len(data), 10 * MIB):  # blocks on both datanodes: one of them cannot pin the other's
            requests.post(
                f"{cluster.url}fs/big?op=append", data[start : start + 10 * MIB], timeout=60
            ).raise_for_status()
        files = 0

        def is_full():
            nonlocal files
            files = fill(dfs, files)  # with late heartbeats, one datanode may refuse a file while the other has space
            return all(node["full"] for node in requests.get(f"{cluster.url}cluster", timeout=60).json()["nodes"])

        wait_until(is_full, "both datanodes are full")
        with requests.get(f"{cluster.url}fs/big", stream=True, timeout=DEADLINE_S) as download:
            dfs.rm("/big")
            for number in range(files):
                dfs.read_bytes(f"/fill{number}")
                dfs.rm(f"/fill{number}")
            wait_until(lambda: 50 * MIB < dfs.df().available < 70 * MIB, "only the small files' space is back")
            assert download.content == data
        wait_until(lambda: dfs.df().available > 150 * MIB, "the large file's space is back")


@pytest.mark.parametrize("disks", [[(60, 1), (60, 1)], [(180, 3)]], ids=["own", "shared"])
def test_versions_count_as_free_and_refuse_no_write(on_disks, disks):
    with HttpNameNode(on_disks(disks).url) as dfs:
        dfs.tee("/old/file", bytes([1]) * 45 * MIB, parents=True)
        dfs.rm("/old", recursive=True)
        wait_until(lambda: dfs.df().snapshot_bytes == 45 * MIB, "the version is measured")
        assert dfs.df().available / MIB == pytest.approx(60, rel=0.05)
        dfs.write_bytes("/large", bytes([2]) * 25 * MIB)
        assert fill(dfs) == pytest.approx(35, rel=0.15)
        wait_until(lambda: dfs.df().snapshot_bytes == 0, "the version is evicted")
        with pytest.raises(OSError, match=r"No space left on device: .*delete files"):
            dfs.write_bytes("/more", bytes(10 * MIB))
