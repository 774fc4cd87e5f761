"""Share links to files that are saved and deleted through a mount."""

from __future__ import annotations

import requests

from dfs import HttpNameNode
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import Mount, run


def test_a_link_follows_saves_and_ends_with_a_deletion(make_cluster, tmp_path):
    cluster = make_cluster(1)
    mount = Mount(cluster.url, tmp_path / "mnt")
    try:
        mount.start()
        run(["sh", "-ec", "mkdir dir; echo first > dir/file"], mount.path)
        with HttpNameNode(cluster.url) as dfs:
            url = dfs.share("/dir/file").url

        def after(script):
            run(["sh", "-ec", f"touch $(seq 50); {script}"], mount.path / "dir")
            return requests.get(url, timeout=DEADLINE_S)

        assert after("sed -i s/first/second/ file").text == "second\n"
        assert after("mv file file~; echo third > file; rm file~").text == "third\n"
        assert after("rm file; echo unrelated > file").status_code == 403
    finally:
        mount.clean_up()
