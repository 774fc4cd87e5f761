"""A stack of the released build reaches this version with one `docker stack deploy`."""

from __future__ import annotations

import json

import pytest

from dfslib.version import VERSION
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.fixtures.old_builds import RELEASED, check_out, is_in_history
from tests.swarm import engine
from tests.swarm.stack import INSIDE, Stack, load

_FILES = """
import random, sys
from http_client import HttpNameNode
with HttpNameNode("http://name:8180/") as dfs:
    for size in (0, 100, 70_000, 5 << 20):
        data = random.Random(size).randbytes(size)
        if sys.argv[1] == "write":
            dfs.tee(f"/before-{size}", data)
        assert dfs.cat(f"/before-{size}") == data
"""


class StackOfCheckout(Stack):
    """Takes its compose files from `checkout`, so that the old stack also has the old update policy."""

    checkout = ROOT

    def sources(self):
        names = ("docker-compose.yml", "deploy/host-ports.yml", "deploy/replicas.yml")
        paths = [*(self.checkout / name for name in names), *self.overlays]
        return [part for path in paths for part in ("-c", path)]


@pytest.fixture
def cluster(on_swarm, tmp_path):
    """Three datanodes of the released build, and a client that stays on that build."""
    if not is_in_history(RELEASED):
        pytest.skip(f"commit {RELEASED} is not in the git history")
    checkout = check_out(RELEASED, tmp_path / "released", paths=())
    image = engine.build_image(checkout, "dfs-test:released")
    old_client = tmp_path / "client.yml"
    old_client.write_text(json.dumps({"version": "3.8", "services": {"client": {"image": image}}}))
    stack = StackOfCheckout("dfs-upgrade", image, [INSIDE, old_client], DATA_PORT="0")
    stack.checkout = checkout
    try:
        stack.deploy(3)
        stack.wait_settled()
        yield stack
    finally:
        stack.remove(volumes=True)


def test_one_deploy_upgrades_the_stack_under_load(cluster, on_swarm):
    cluster.python(_FILES, "write")
    with HttpNameNode(cluster.url) as dfs:
        datanodes = {node.id for node in dfs.status().nodes}

    cluster.checkout = ROOT
    with load(cluster):
        cluster.deploy(3, DFS_IMAGE=on_swarm)
        cluster.wait_updated("name")
        cluster.wait_updated("data")
        cluster.wait_alive(3)

    cluster.wait_settled()
    cluster.python(_FILES, "read")
    with HttpNameNode(cluster.url) as dfs:
        versions = dfs.upgrade_status()
        assert versions.version == VERSION
        assert {node.id: node.version for node in versions.nodes} == dict.fromkeys(datanodes, VERSION)
        assert dfs.status().metadata.restored_until is None
        wait_until(lambda: dfs.fsck().healthy, "fsck finds no problem", pause_s=0.3)
