"""A cluster that asks for tokens."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster


def make_admin(cluster: Cluster) -> str:
    """The first token, for everything: from here on everybody needs one."""
    with HttpNameNode(cluster.url) as dfs:
        return dfs.create_token(rights="admin").token


@contextmanager
def administering(cluster: Cluster) -> Iterator[HttpNameNode]:
    """Has such a token."""
    with HttpNameNode(cluster.url, token=make_admin(cluster)) as dfs:
        yield dfs
