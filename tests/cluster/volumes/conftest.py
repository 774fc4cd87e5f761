from __future__ import annotations

import asyncio
import itertools

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.real_cluster import Cluster
from tests.cluster.harness.volume_mounts import BareMount
from tests.deadline import DEADLINE_S

_numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A cluster that requires tokens, and must pass fsck at the end."""
    made = Cluster(tmp_path_factory.mktemp("cluster"), 1, DFS_AUDIT="changes")
    try:
        made.start()
        made.admin = make_admin(made)
        yield made
        with HttpNameNode(made.url, token=made.admin) as dfs:
            assert dfs.fsck().problems == ()
    finally:
        made.stop()


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url, token=cluster.admin) as client:
        yield client


@pytest.fixture
def name():
    """A volume name that no other test uses."""
    return f"v{next(_numbers)}"


class Hosts:
    """Runs bare mounts for a synchronous test. They send nothing between calls."""

    def __init__(self, cluster, runner):
        self._cluster, self._runner, self.mounts = cluster, runner, []

    def run(self, coroutine):
        return self._runner.run(asyncio.wait_for(coroutine, DEADLINE_S))

    def mount(self, volume, host="one", token=None, **more):
        self.mounts.append(BareMount(self._cluster.url, volume, host, token or self._cluster.admin, **more))
        return self.run(self.mounts[-1].join())


@pytest.fixture
def hosts(cluster):
    with asyncio.Runner() as runner:
        made = Hosts(cluster, runner)
        yield made
        for mount in made.mounts:
            made.run(mount.disconnect())
