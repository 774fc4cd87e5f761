"""A file's time is set without a new version, and datanodes remember versions."""

from __future__ import annotations

import requests

from dfslib.wire.conditions import http_date
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster
from tests.deadline import DEADLINE_S


def test_get_and_head_tell_the_time_that_was_set(cluster: Cluster) -> None:
    url = f"{cluster.url.rstrip('/')}/fs/touched"
    with HttpNameNode(cluster.url) as dfs:
        dfs.tee("/touched", b"x" * (1 << 18))
        for mtime_ns in (10**18, 0, -(10**17), 10**17, 10**16):  # more than there are datanodes
            dfs.utime("/touched", ns=(mtime_ns, mtime_ns))
            for method in ("HEAD", "GET"):
                answer = requests.request(method, url, timeout=DEADLINE_S)
                assert answer.headers["Last-Modified"] == http_date(mtime_ns), method
