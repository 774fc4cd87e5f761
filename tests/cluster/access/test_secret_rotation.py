"""The operator's secret is replaced while the cluster is at work: not one request fails, in whatever order the servers
hear of it."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Iterator, Sequence
from itertools import count
from os import urandom
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from dfslib.security.keys import OF_SECRET, root_key_of
from dfslib.wire import routes
from tests.cluster.harness.plain_http import address_of, call, read_file
from tests.cluster.harness.real_cluster import Cluster, Server, wait_until
from tests.cluster.harness.stranger import Stranger

OLD, NEW = b"correct horse battery staple", b"another one, which nobody knows"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Each server has a file of its own."""
    cluster = Cluster(tmp_path, 3)
    for server in cluster.servers:
        server.env["DFS_SECRET_FILE"] = str(tmp_path / f"{server.name}.secret")
        (tmp_path / f"{server.name}.secret").write_bytes(OLD + b"\n")
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


def give(server: Server, *secrets: bytes, told: str = " reloaded what=secrets") -> None:
    """Have it read these, and wait until it says so."""
    before = server.log.read_text().count(told)
    Path(server.env["DFS_SECRET_FILE"]).write_bytes(b"".join(secret + b"\n" for secret in secrets))
    assert server.process is not None
    server.process.send_signal(signal.SIGHUP)
    wait_until(lambda: server.log.read_text().count(told) > before, f"{server.name} says: {told}")


@contextlib.contextmanager
def work(cluster: Cluster) -> Iterator[None]:
    """Writes and reads, each asked once: fails if a single request has failed."""
    stop, done = threading.Event(), count()
    failures: list[object] = []

    def run(number: int) -> None:
        kept: str | None = None
        for turn in count():
            path, data = f"/fs/{number}-{turn % 10}", b"%d " % turn * 5000
            put = call(cluster.url, "PUT", path, data)
            read = read_file(cluster.url, path)
            if (put.status, read.status, read.body) not in ((201, 200, data), (200, 200, data)):
                failures.append((put, read.status, read.body[:200]))
            if kept is None:  # a redirect that was given before anything changed
                call(cluster.url, "PUT", f"/fs/kept-{number}", b"kept")
                kept = address_of(cluster.url, f"/fs/kept-{number}")
            parts = urlsplit(kept)
            again = call(f"http://{parts.netloc}", "GET", f"{parts.path}?{parts.query}")
            if again.body != b"kept":
                failures.append((again.status, again.body[:200]))
            next(done)
            if stop.is_set() or failures:
                return

    threads = [threading.Thread(target=run, args=[number]) for number in range(2)]
    for thread in threads:
        thread.start()
    try:
        wait_until(lambda: next(done) > 10 or failures, "the work has begun")
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert failures == []


def roots(cluster: Cluster) -> set[str]:
    """From which the datanodes' keys come, as operators see it."""
    return {node["root"] for node in call(cluster.url, "GET", "/cluster/nodes").json()["nodes"]}


@pytest.mark.parametrize("order", [(0, 1, 2, 3), (1, 2, 3, 0)], ids=["the namenode first", "the namenode last"])
def test_no_request_fails_as_the_secret_is_replaced(cluster: Cluster, order: Sequence[int]) -> None:
    joined = cluster.namenode.log.read_text().count("datanode joined")
    with work(cluster):
        for secrets in ([OLD, NEW], [NEW, OLD], [NEW]):
            for number in order:
                give(cluster.servers[number], *secrets)
            root = root_key_of(secrets[0]).name
            wait_until(lambda: roots(cluster) == {root}, "each datanode has gone over to the first")  # noqa: B023
            nodes = call(cluster.url, "GET", "/cluster").json()["nodes"]
            assert [node["state"] for node in nodes] == ["alive"] * 3
    assert cluster.namenode.log.read_text().count("datanode joined") == joined, "nobody was missing for a moment"
    node = nodes[0]["id"]
    by_old, by_new = (
        Stranger(cluster.url, node, root_key_of(secret).of_datanode(node, OF_SECRET), OF_SECRET)
        for secret in (OLD, NEW)
    )
    assert by_old.ask("GET", f"{routes.CLUSTER_LAYOUT}/2").error == "EUNPROVEN"
    assert by_new.ask("GET", f"{routes.CLUSTER_LAYOUT}/2").status == 200
    for server in (cluster.datanodes[0], cluster.namenode):
        server.stop()
        server.start()
    cluster.wait_alive()
    assert read_file(cluster.url, "/fs/kept-0").body == b"kept"


def test_what_is_no_secret_changes_nothing(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/f", b"data")
    for server in cluster.servers:
        for wrong in ([b"short"], [OLD, b"short"], [urandom(20).hex().encode() for _ in range(3)], []):
            give(server, *wrong, told="reload failed what=secrets")
    for server in cluster.datanodes:
        call(cluster.url, "PUT", f"/fs/{server.name}", b"data")
        assert read_file(cluster.url, f"/fs/{server.name}").body == b"data"
    cluster.wait_alive(3)
