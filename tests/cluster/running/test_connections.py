"""Connections that nobody uses, as many as a process may have descriptors, keep no datanode from its disk."""

from __future__ import annotations

import contextlib
import re
import resource
import socket

from dfslib.client.datanode import HttpDataNode
from dfslib.model import BlockId
from tests.cluster.harness.real_cluster import MakeCluster, wait_until
from tests.deadline import DEADLINE_S


def test_a_datanode_has_files_left_whatever_connections_are_held(make_cluster: MakeCluster) -> None:
    """And not only those for the blocks that it keeps open."""
    cluster = make_cluster(1)
    datanode = cluster.datanodes[0]
    datanode.stop()
    datanode.command_prefix = ["prlimit", "--nofile=640"]
    datanode.start()
    cluster.wait_alive()
    client = HttpDataNode(datanode.url, timeout_s=DEADLINE_S, volume=datanode.env["DFS_FS_ROOT"])
    for number in range(1, 301):
        client.write_block(BlockId(number), b"block")
        assert client.read_block(BlockId(number)) == b"block"
    with contextlib.ExitStack() as held:
        for number in range(640):
            held.enter_context(socket.create_connection(("127.0.0.1", datanode.port)))
            if number % 20 == 0:  # it has taken those before
                client.read_block(BlockId(1))
        client.write_block(BlockId(1000), b"one more")
        assert client.read_block(BlockId(1000)) == b"one more"
    assert "Too many open files" not in datanode.log.read_text()


def test_a_datanode_without_a_free_descriptor_says_so_in_a_line_and_gets_over_it(make_cluster: MakeCluster) -> None:
    datanode = make_cluster(1).datanodes[0]
    limits = resource.prlimit(datanode.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(datanode.pid, resource.RLIMIT_NOFILE, (0, limits[1]))
    with socket.create_connection(("127.0.0.1", datanode.port), DEADLINE_S) as waiting:
        waiting.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
        wait_until(lambda: re.search("accept", datanode.log.read_text()), "it says so")
        resource.prlimit(datanode.pid, resource.RLIMIT_NOFILE, limits)
        assert waiting.recv(5) == b"HTTP/"
    assert "socket.accept()" not in datanode.log.read_text()
