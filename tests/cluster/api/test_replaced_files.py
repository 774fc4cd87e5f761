"""A reader who was sent to a datanode finds the file there, whatever has become of its name since."""

from __future__ import annotations

import requests

from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, wait_until


def test_a_file_that_is_replaced_by_a_rename_is_there_for_who_was_sent_to_it(cluster: Cluster) -> None:
    def files() -> int:
        count: int = requests.get(f"{cluster.url}cluster/df", timeout=60).json()["files"]
        return count

    with HttpNameNode(cluster.url) as dfs:
        before = files()
        dfs.tee("/replaced", b"old")
        dfs.tee("/new", b"new")
        dfs.tee("/removed", b"nobody reads this")
        sent_to = requests.get(f"{cluster.url}fs/replaced?redirect=false", timeout=60).json()["location"]
        dfs.mv("/new", "/replaced")
        dfs.rm("/removed")
        wait_until(lambda: files() <= before + 2, "files without names are freed")
        assert requests.get(sent_to, timeout=60).content == b"old"
        assert dfs.cat("/replaced") == b"new"
