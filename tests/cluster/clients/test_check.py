"""`dfs check` reads every copy, and finds the one that is not right."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.cluster.blocks.test_damage import DAMAGES, DATA, block_file
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import ROOT, MakeCluster


@pytest.mark.parametrize("damage", ["deleted", "changed"])
def test_a_bad_copy_is_found_among_good_ones(make_cluster: MakeCluster, damage: str) -> None:
    cluster = make_cluster(3)

    def check() -> tuple[int, list[dict[str, object]]]:
        command = [sys.executable, str(ROOT / "dfs.py"), "--url", cluster.url, "check", "--json", "/d"]
        done = subprocess.run(command, capture_output=True, check=False, env=dict(os.environ))
        return done.returncode, json.loads(done.stdout)

    call(cluster.url, "PUT", "/fs/d/file?parents=true", DATA)
    call(cluster.url, "PUT", "/fs/d/empty", b"")
    empty = {"path": "/d/empty", "blocks": 0, "copies": 0, "problems": []}
    assert check() == (0, [empty, {"path": "/d/file", "blocks": 1, "copies": 3, "problems": []}])
    victim = cluster.datanodes[1]
    path = block_file(victim)
    assert path is not None
    DAMAGES[damage](path)
    status, (_, found) = check()
    assert (status, found["copies"]) == (1, 2)
    assert [victim.url.rstrip("/") in str(problem) for problem in found["problems"]] == [True]  # type: ignore[attr-defined]
