"""Compare downloads with and without TLS, on two clusters of one datanode each. Needs pytest."""

from __future__ import annotations

import os
import statistics
import tempfile
from collections.abc import Callable
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import requests

from bench.load import timed
from dfslib.runtime.tls import ClientTls
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.tls_cluster import TlsCluster, running

_LARGE: Final = 256 << 20
_SMALL: Final = 4096
_FILES: Final = 1000
_ROUNDS: Final = 5


def large(cluster: Cluster) -> float:
    """Return the seconds that downloading the large file from its datanode takes."""
    url = urlsplit(requests.get(f"{cluster.url}fs/large?redirect=false", timeout=60).json()["location"])
    assert url.hostname is not None
    encrypted = url.scheme == "https"
    connection = (
        HTTPSConnection(url.hostname, url.port, context=ClientTls.of_environment().context)
        if encrypted
        else HTTPConnection(url.hostname, url.port)
    )
    buffer = memoryview(bytearray(1 << 20))

    def read() -> None:
        connection.request("GET", f"{url.path}?{url.query}")
        answer, size = connection.getresponse(), 0
        while count := answer.readinto(buffer):
            size += count
        if size != _LARGE:
            raise RuntimeError(f"received {size} of {_LARGE} bytes")

    try:
        connection.connect()
        return timed(read)
    finally:
        connection.close()


def small(cluster: Cluster) -> float:
    """Return the seconds that sequential downloads of small files take, including their redirects."""
    with HttpNameNode(cluster.url) as dfs:

        def read() -> None:
            for number in range(_FILES):
                dfs.cat(f"/{number % 100}")

        read()
        return timed(read)


def main() -> None:
    rows: tuple[tuple[str, Callable[[Cluster], float], float], ...] = (
        ("GET 256 MiB, MB/s", large, _LARGE / 1e6),
        ("GET 4 KiB, files/s", small, _FILES),
    )
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path(__file__).parents[1]) as name:
        folders = [Path(name) / kind for kind in ("plain", "tls")]
        for folder in folders:
            folder.mkdir()
        plain = Cluster(folders[0], 1)
        try:
            plain.start()
            with running(TlsCluster(folders[1], 1)) as tls:
                for cluster in (plain, tls):
                    with HttpNameNode(cluster.url) as dfs:
                        dfs.tee("/large", os.urandom(_LARGE))
                        for number in range(100):
                            dfs.tee(f"/{number}", os.urandom(_SMALL))
                for what, read, amount in rows:
                    pairs = [(amount / read(plain), amount / read(tls)) for _ in range(_ROUNDS)]
                    without, encrypted = (statistics.median(figures) for figures in zip(*pairs, strict=True))
                    print(f"| {what} | {without:,.0f} | {encrypted:,.0f} | {encrypted / without:.2f} |", flush=True)
        finally:
            plain.stop()


if __name__ == "__main__":
    main()
