"""A client that knows several namenodes: the first that answers is used, and no change is made twice."""

from __future__ import annotations

import pickle
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from dfslib.client import connections
from dfslib.client.namenode import HttpNameNode
from dfslib.client.transport import HttpRequest, NoAnswer, Transport
from dfslib.errors import Unavailable
from dfslib.wire.messages import encode_error
from tests.cluster.harness.tls_cluster import Authority
from tests.deadline import DEADLINE_S
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.client.fake_server import Reply, Seen, Serve
from tests.unit.client.fake_time import Connect, FakeTime
from tests.unit.client.test_transport import free_port


def test_one_that_refuses_is_passed_over_at_once(cluster: FakeCluster, connect: Connect, fake_time: FakeTime) -> None:
    host = cluster.namenode.url.removeprefix("http://").rstrip("/")
    dfs = connect(f"127.0.0.1:{free_port()},{host}")
    assert dfs.tee("/f", b"content").size == 7
    assert fake_time.pauses == []
    assert dfs.url == cluster.namenode.url
    with pickle.loads(pickle.dumps(HttpNameNode(f"127.0.0.1:{free_port()},{host}"))) as copy:
        assert copy.cat("/f") == b"content"


def test_reading_goes_on_with_the_next(cluster: FakeCluster, serve: Serve, connect: Connect) -> None:
    cluster.put("/f", b"content")
    silent = serve(lambda _seen: Reply(drop=True))
    both = f"{silent.url},{cluster.namenode.url}"
    assert connect(both).cat("/f") == b"content"
    assert connect(both).open("/f", "rb").read() == b"content"
    assert connect(both).stat("/f").size == 7


def test_one_that_is_not_ready_is_left(cluster: FakeCluster, serve: Serve, connect: Connect) -> None:
    refusal = Reply(503, encode_error(Unavailable("it waits")), {"Content-Type": "application/json"})
    waiting = serve(lambda _seen: refusal)
    dfs = connect(f"{waiting.url},{cluster.namenode.url}")
    dfs.mkdir("/d")
    assert (len(waiting.seen), b"d" in cluster.attrs) == (1, True)


def test_a_change_that_one_may_have_done_has_the_same_id_for_the_next(cluster: FakeCluster, connect: Connect) -> None:
    """By which each namenode of a cluster knows that it is done."""
    cluster.put("/log", b"")
    cluster.faults["namenode", "POST"] = [lambda _done: Reply(drop=True)]
    port = urlsplit(cluster.namenode.url).port
    dfs = connect(f"127.0.0.1:{port},localhost:{port}")
    dfs.append("/log", b"once")
    assert cluster.data[b"log"] == b"once"
    assert dfs.url == f"http://localhost:{port}/"


def test_nobody_answers(connect: Connect) -> None:
    dfs: HttpNameNode = connect(f"127.0.0.1:{free_port()},127.0.0.1:{free_port()}")
    with pytest.raises(ConnectionRefusedError):
        dfs.stat("/")
    assert not dfs.ping_alive()


def test_one_that_hangs_behind_the_handshake_of_tls_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It has sent its session tickets by then, which are no answer."""
    authority, certificate = Authority(tmp_path / "ca"), tmp_path / "server.pem"
    authority.issue(certificate)
    monkeypatch.setenv("DFS_TLS_CA", str(authority.file))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    with ThreadPoolExecutor(1) as pool, socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"https://127.0.0.1:{listener.getsockname()[1]}/"
        with closing(Transport(f"{url},https://127.0.0.1:{free_port()}/", 10 * DEADLINE_S)) as transport:
            asked = pool.submit(transport.attempt, HttpRequest("POST", "/anything"))
            with (
                context.wrap_socket(listener.accept()[0], server_side=True),
                pytest.raises(NoAnswer, match="timed out"),
            ):
                asked.result(DEADLINE_S)


def test_one_that_is_slow_and_alive_is_waited_for(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "QUIET_S", 0.01)
    monkeypatch.setattr("dfslib.client.transport.QUIET_S", DEADLINE_S)
    signs = threading.Semaphore(0)

    def answer(seen: Seen) -> Reply:
        if seen.method == "GET":
            signs.release()
            return Reply(200)
        assert all(signs.acquire(timeout=DEADLINE_S) for _ in range(3))
        return Reply(200, b"late")

    with closing(Transport(f"{serve(answer).url},127.0.0.1:{free_port()}", 10 * DEADLINE_S)) as transport:
        assert transport.attempt(HttpRequest("POST", "/anything")).data == b"late"


def test_namenodes_are_listed_only_behind_a_removal(serve: Serve, connect: Connect) -> None:
    first = serve(lambda seen: Reply(204) if seen.method == "POST" else Reply(200, b'{"namenodes": []}'))
    assert connect(f"{first.url},127.0.0.1:{free_port()}").remove_namenode(3) == []
    assert [seen.method for seen in first.seen] == ["POST", "GET"]
