"""Erasure coding with real processes and real sizes: disk use, degraded reads over HTTP and S3, and `check`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
import requests

from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.cluster.harness.s3_gateway import S3Gateway


@pytest.fixture
def six_domains(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, 6, DFS_REPLICATION="3", DFS_GARBAGE_DELAY="1", DFS_AUTO_SNAPSHOTS="false")
    for datanode in cluster.datanodes:
        datanode.env["DFS_FAILURE_DOMAIN"] = datanode.name
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


def used_bytes(cluster: Cluster) -> int:
    """Return the disk space of all block files, or a huge number if one was deleted during the count."""
    try:
        return sum(path.stat().st_blocks * 512 for path in cluster.folder.glob("data*/blocks/*/*"))
    except FileNotFoundError:
        return 1 << 60


def encode(cluster: Cluster, files: dict[str, bytes], overhead: float) -> None:
    with requests.Session() as http:
        for path, data in files.items():
            http.put(f"{cluster.url}fs{path}?parents=true", data).raise_for_status()
        size = sum(map(len, files.values()))
        wait_until(lambda: 3 * size <= used_bytes(cluster) < 4 * size, "the files have their replicas")
        assert http.put(f"{cluster.url}erasure/?after_s=0").json()["scheme"] == "4+2"
    wait_until(lambda: used_bytes(cluster) <= overhead * size, "the replicas are gone")


def test_a_large_file_is_read_and_checked_without_two_datanodes(six_domains: Cluster) -> None:
    cluster, data = six_domains, Random(1).randbytes((72 << 20) + 1)
    encode(cluster, {"/buckets/cold/file": data}, 1.51)
    client = HttpNameNode(cluster.url)
    gateway = S3Gateway(cluster)

    def check() -> tuple[int, int]:
        found = client.checker().check("/buckets/cold/file", client.stat("/buckets/cold/file"))
        return found.copies, len(found.problems)

    try:
        gateway.start()
        s3 = gateway.client(client.create_s3_key())
        assert check() == (3, 0)
        for stopped in ([], cluster.datanodes[:2]):
            for datanode in stopped:
                datanode.kill()
            cluster.wait_alive(6 - len(stopped))
            assert requests.get(f"{cluster.url}fs/buckets/cold/file", timeout=60).content == data
            assert s3.get_object(Bucket="cold", Key="file")["Body"].read() == data
        assert check() == (1, 4)
    finally:
        gateway.stop()


def test_small_files_are_packed(six_domains: Cluster) -> None:
    files = {f"/{number}": Random(number).randbytes(16 << 10) for number in range(400)}
    encode(six_domains, files, 1.55)
    six_domains.datanodes[0].kill()
    six_domains.wait_alive(5)
    with requests.Session() as http:
        assert all(http.get(f"{six_domains.url}fs{path}").content == data for path, data in files.items())
