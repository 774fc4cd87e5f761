"""Measure an S3 gateway at scale: the first and last page of a long listing, and its memory during large uploads."""

from __future__ import annotations

import argparse
import os
import re
import statistics
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import requests

from bench.load import timed
from bench.scale import CONTENT, IN_DIRECTORY, fill, path_of, running_cluster, seconds_to_serve
from dfs import HttpNameNode
from tests.cluster.harness.real_cluster import AT_ONCE, Cluster
from tests.cluster.harness.s3_gateway import S3Gateway

_ROUNDS: Final = 15
_TIMEOUT_S: Final = 600


def fill_bucket(cluster: Cluster, dfs: HttpNameNode, files: int) -> None:
    requests.put(f"{cluster.url}fs/seed", CONTENT, timeout=_TIMEOUT_S).raise_for_status()
    cluster.namenode.stop()
    for name in (*AT_ONCE, "DFS_NEW_CLUSTER"):
        del cluster.namenode.env[name]
    fill(Path(cluster.namenode.env["DFS_DB_PATH"]), files)
    seconds_to_serve(cluster, path_of(files - 1))
    dfs.mkdir("/buckets/bench", parents=True)
    for number in range(files // IN_DIRECTORY):
        dfs.rename(f"/d{number:06}", f"/buckets/bench/d{number:06}")


def measure_listing(s3: Any, files: int) -> None:
    markers = {"first": "", "last": path_of(files - 1001).removeprefix("/fs/")}
    urls = {
        page: s3.generate_presigned_url("list_objects_v2", {"Bucket": "bench", "StartAfter": marker})
        for page, marker in markers.items()
    }

    def get(url: str) -> None:
        assert requests.get(url, timeout=_TIMEOUT_S).text.count("<Key>") == 1000

    rounds = [[timed(partial(get, url)) for url in urls.values()] for _ in range(_ROUNDS)]
    for page, took_s in zip(urls, zip(*rounds, strict=True), strict=True):
        print(f"{page} page of {files:,} keys: {statistics.median(took_s) * 1e3:.0f} ms")


def measure_memory(s3: Any, gateway: S3Gateway, gib: int, clients: int) -> None:
    piece = os.urandom(1 << 20)

    def put(key: str, mib: int) -> None:
        def body() -> Iterator[bytes]:
            yield from [piece] * mib

        url = s3.generate_presigned_url("put_object", {"Bucket": "bench", "Key": key})
        requests.put(url, body(), timeout=_TIMEOUT_S).raise_for_status()

    def peak_mb() -> int:
        return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{gateway.pid}/status").read_text())[0]) * 1024 // 10**6

    put("large", gib << 10)
    print(f"one object of {gib} GiB: at most {peak_mb()} MB")
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(partial(put, mib=24), map(str, range(clients))))
    print(f"{clients} concurrent objects of 24 MiB: at most {peak_mb()} MB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--thousands", type=int, default=1000, help="thousands of keys in the bucket")
    parser.add_argument("--gib", type=int, default=10, help="the size of the large object, which has one replica")
    args = parser.parse_args()
    files = args.thousands * IN_DIRECTORY
    with running_cluster(DFS_AUTO_SNAPSHOTS="false", DFS_REPLICATION="1") as cluster, HttpNameNode(cluster.url) as dfs:
        fill_bucket(cluster, dfs, files)
        gateway = S3Gateway(cluster)
        gateway.start()
        try:
            s3 = gateway.client(dfs.create_s3_key(), signature_version="s3v4")
            measure_listing(s3, files)
            measure_memory(s3, gateway, args.gib, clients=40)
        finally:
            gateway.stop()


if __name__ == "__main__":
    main()
