"""The commands with which docs/mounting.md begins work as they stand there."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path

import requests

from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import run

_CONSOLE = re.compile(r"^```console\n(.*?)^```", re.MULTILINE | re.DOTALL)


def test_the_first_example_mounts_and_unmounts(cluster: Cluster, tmp_path: Path) -> None:
    text = next(iter(_CONSOLE.findall((ROOT / "docs" / "mounting.md").read_text())))
    (tmp_path / "dfs.py").symlink_to(ROOT / "dfs.py")
    shutil.copytree(ROOT / "dfslib", tmp_path / "dfslib", ignore=shutil.ignore_patterns("__pycache__"))
    requests.put(f"{cluster.url}fs/example.txt", data=b"x", timeout=DEADLINE_S).raise_for_status()
    text = text.replace("/mnt/dfs namenode", f"/mnt/dfs 127.0.0.1 {cluster.namenode.port}")
    text = text.replace("/mnt/dfs", f"{tmp_path}/mnt")
    try:
        out = run(text, tmp_path, PATH=f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin")
        assert "example.txt" in out
    finally:
        run(f"while grep -q ' {tmp_path}/mnt ' /proc/self/mountinfo; do umount -l {tmp_path}/mnt; done")
