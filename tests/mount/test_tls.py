"""A mount of a cluster that speaks HTTPS: its session and its blocks are encrypted, and outlive a new certificate."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.tls_cluster import TlsCluster, running
from tests.mount.real_mount import MakeMount, run


@pytest.fixture
def tls(tmp_path: Path) -> Iterator[TlsCluster]:
    folder = tmp_path / "tls"
    folder.mkdir()
    with running(TlsCluster(folder, 2, DFS_TLS_MUTUAL="1")) as cluster:
        yield cluster


def test_files_are_written_and_read(tls: TlsCluster, make_mount: MakeMount) -> None:
    mount = make_mount(tls.url, "-o", "cache=16")
    run("head -c 40M /dev/urandom > f; sync f; cp f g; cmp f g; mkdir d; echo small > d/s", mount.path)
    with HttpNameNode(tls.url) as dfs:
        dfs.tee("/from-outside", b"seen")
        assert run("cat from-outside d/s", mount.path) == "seensmall\n"
        tls.authority.issue(tls.certificate)
        for server in tls.servers:
            os.kill(server.pid, signal.SIGHUP)
        tls.namenode.stop()
        tls.namenode.start()
        tls.wait_alive()
        run("echo more >> d/s; cmp f g", mount.path)
        assert mount.stop() == 0
        assert dfs.cat("/d/s") == b"small\nmore\n"
        wait_until(lambda: dfs.fsck().healthy, "each block has its copies")
    said = mount.log.read_text()
    assert "read failed" not in said, said
