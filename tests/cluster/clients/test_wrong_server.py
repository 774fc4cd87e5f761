"""What answers under the URL of a namenode and is none is told as that, at once: never as a tree without the file."""

from __future__ import annotations

import contextlib
import http.server
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

import pytest

from dfslib.cli.invocation import Invocation
from dfslib.cli.main import main
from http_client import HttpDataNode, HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, free_ports

LONG_S = 3600
"""Nothing here is to be waited for."""


class Quiet(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None: ...


def greeting(said: bytes) -> type[socketserver.BaseRequestHandler]:
    """A protocol that is not HTTP: it says this, and waits."""

    class Greeting(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            self.request.sendall(said)
            with contextlib.suppress(OSError):
                while self.request.recv(4096):
                    pass

    return Greeting


@contextlib.contextmanager
def serving(handler: type[socketserver.BaseRequestHandler]) -> Iterator[str]:
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_address[1]}/"
        server.shutdown()


@pytest.fixture(params=["datanode", "path", "web server", "ssh", "TLS", "nobody"])
def wrong(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[tuple[str, str]]:
    """A URL, and what is said of it."""
    match request.param:
        case "datanode":
            yield f"{cluster.datanodes[0].url}/", "is a datanode"
        case "path":
            yield f"{cluster.url}some/path/", "use a URL without a path"
        case "web server":
            with serving(Quiet) as url:
                yield url, "SimpleHTTP"
        case "ssh":
            with serving(greeting(b"SSH-2.0-OpenSSH_9.2p1\r\n")) as url:
                yield url, "SSH-2.0"
        case "TLS":
            with serving(greeting(b"\x15\x03\x01\x00\x02\x02\x46\r\n")) as url:
                yield url, "https://"
        case _:
            yield f"http://127.0.0.1:{free_ports(1)[0]}/", "refused"


def test_a_command_says_who_answers(wrong: tuple[str, str], tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    url, told = wrong
    there = str(tmp_path)
    for words in (["ls"], ["cat", "/f"], ["get", "/f", there], ["put", "-r", there, "/"], ["rm", "/f"], ["status"]):
        assert main([*words, "--url", url, "--timeout", str(LONG_S)]) == 1
        output, said = capfd.readouterr()
        assert (output, said.count("\n")) == ("", 1), said
        assert told in said
        assert url in said


def test_a_mount_says_who_answers(wrong: tuple[str, str], tmp_path: Path) -> None:
    url, told = wrong
    done = subprocess.run([sys.executable, str(ROOT / "dfs.py"), str(tmp_path), url], capture_output=True, text=True)
    assert done.returncode == 1
    assert done.stderr.count("\n") == 1, done.stderr
    if url.startswith("http://127") and told not in ("SSH-2.0", "https://", "refused"):
        assert told in done.stderr


def test_a_python_program_is_not_told_that_a_file_is_missing(cluster: Cluster) -> None:
    with serving(Quiet) as url, pytest.raises(ConnectionError, match="not a DFS namenode"):
        HttpNameNode(url, LONG_S).exists("/f")
    with pytest.raises(ConnectionError, match="is a namenode"):
        HttpDataNode(cluster.url, LONG_S).metrics()


def test_every_answer_says_who_gives_it(make_cluster: MakeCluster) -> None:
    """Also those that no handler of ours has seen."""
    cluster = make_cluster(1, DFS_BODY_TIMEOUT="1")  # the body of the PUT never comes
    for server, role in ((cluster.namenode, b"namenode/"), (cluster.datanodes[0], b"datanode/")):
        for request in (
            b"GET /healthz HTTP/1.1\r\nHost: x\r\n",
            b"GET /none HTTP/1.1\r\nHost: x\r\n",
            b"BREW / HTTP/1.1\r\nHost: x\r\n",
            b"GET /healthz HTTP/1.1\r\n",
            b"GET /fs/ HTTP/1.1\r\nHost: \r\n",
            b"PUT /fs/x HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nRange: x\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: many\r\n",
            b"no request\r\n",
        ):
            with socket.create_connection(("127.0.0.1", server.port)) as connection:
                connection.sendall(request + b"Connection: close\r\n\r\n")
                answer = b"".join(takewhile(lambda line: line != b"\r\n", connection.makefile("rb")))  # its head
            assert b"\r\nX-DFS-Server: " + role in answer, (request, answer)
        assert "Traceback" not in server.log.read_text()


def test_a_command_waits_where_it_is_told_to() -> None:
    url = f"http://127.0.0.1:{free_ports(1)[0]}/"
    with pytest.raises(ConnectionError, match="refused"):
        _ = Invocation(url).namenode
    assert Invocation(url, wait=True).namenode.url == url
