"""Bodies are stored as they were sent, and asked for only where nothing speaks against the request.

RFC 9110, 8.4 and 10.1.1.
"""

from __future__ import annotations

import gzip
import hashlib
import socket
import subprocess
from base64 import b64encode
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.cluster.harness.leave import leave
from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import Cluster
from tests.deadline import DEADLINE_S

PACKED = gzip.compress(b"hello")


def ask(url: str, head: str, body: bytes = b"") -> tuple[list[int], bytes]:
    """Send a request head whose client waits for leave to send `body`; the statuses that came, and the last answer."""
    parts = urlsplit(url)
    with socket.create_connection((parts.hostname, parts.port), timeout=DEADLINE_S) as connection:
        connection.sendall(head.replace("\n", "\r\n").encode())
        statuses: list[int] = []
        received = b""
        while True:
            while b"\r\n\r\n" not in received:
                data = connection.recv(65536)
                assert data, received
                received += data
            statuses.append(int(received.split()[1]))
            if statuses[-1] != 100:
                return statuses, received
            received = received.partition(b"\r\n\r\n")[2]
            connection.sendall(body)


@pytest.fixture(scope="module", autouse=True)
def something_there(cluster: Cluster) -> None:
    call(cluster.url, "PUT", "/fs/bodies/there?parents=true", b"precious")


REFUSED = [
    ("PUT /fs/bodies/there", "If-None-Match: *\n", 412),
    ("PUT /fs/bodies/there", 'If-Match: "other"\n', 412),
    ("PUT /fs/bodies", "", 409),
    ("PUT /fs/no/such/parent", "", 404),
    ("PUT /fs/bodies/x?replication=0", "", 400),
    ("PUT /fs/bodies/x?no-such=1", "", 400),
    ("PUT /fs/bodies/x", f"X-DFS-Request-Id: {'x' * 65}\n", 400),
    ("PUT /fs/bodies/x", "Content-Encoding: gzip\n", 415),
    ("PUT /fs/bodies/x", "Content-Encoding: identity, BR\n", 415),
    ("PUT /fs/bodies/x", "Content-Type: multipart/form-data; boundary=x\n", 415),
    ("PUT /fs/bodies/there", "Content-Range: bytes 5-9/10\n", 400),
    ("POST /fs/bodies/none?op=append", "", 404),
    ("POST /fs/bodies/there?op=append", "If-Unmodified-Since: Wed, 01 Jan 2020 00:00:00 GMT\n", 412),
    ("POST /fs/bodies/none?op=setxattr&name=user.x", "", 404),
    ("PATCH /fs/bodies/there", "", 405),
    ("PUT /no/such/address", "", 404),
    ("POST /cluster/join", "Content-Encoding: gzip\n", 415),
]


@pytest.mark.parametrize(("request_line", "headers", "status"), REFUSED, ids=str)
def test_what_is_refused_is_never_sent(cluster: Cluster, request_line: str, headers: str, status: int) -> None:
    head = f"{request_line} HTTP/1.1\nHost: x\nContent-Length: 1000\nExpect: 100-continue\n{headers}\n"
    statuses, answer = ask(cluster.url, head)
    assert statuses == [status]
    assert b"connection: close" in answer.lower()
    assert b"x-dfs-error: " in answer.lower()
    assert read_file(cluster.url, "/fs/bodies/there").body == b"precious"
    assert len(call(cluster.url, "GET", "/fs/bodies").json()["entries"]) == 1


def test_more_than_there_is_room_for_is_never_sent(cluster: Cluster) -> None:
    free = call(cluster.url, "GET", "/cluster/df").json()["free"]
    head = f"PUT /fs/bodies/x HTTP/1.1\nHost: x\nContent-Length: {free * 2}\nExpect: 100-continue\n\n"
    assert ask(cluster.url, head)[0] == [507]


def test_a_block_that_is_refused_is_never_sent(cluster: Cluster) -> None:
    shown = f"X-DFS-Pass: {leave(cluster.datanodes[0])}\n"
    head = "PUT /blocks/{} HTTP/1.1\nHost: x\nContent-Length: {}\nExpect: 100-continue\n" + shown + "\n"
    assert ask(cluster.datanode_urls[0], head.format("xyz", 10))[0] == [400]
    assert ask(cluster.datanode_urls[0], head.format("00000000000000aa", 100 << 20))[0] == [400]


def test_what_is_accepted_is_asked_for_once(cluster: Cluster) -> None:
    shown = leave(cluster.datanodes[0])
    for path, url in (("/fs/asked", cluster.url), ("/blocks/00000000000000ab", cluster.datanode_urls[0])):
        head = f"PUT {path} HTTP/1.1\nHost: x\nContent-Length: 5\nExpect: 100-Continue\nX-DFS-Pass: {shown}\n\n"
        assert ask(url, head, b"hello")[0] == [100, 201]
    assert read_file(cluster.url, "/fs/asked").body == b"hello"


def test_packed_bytes_are_stored_as_they_are_or_refused(cluster: Cluster) -> None:
    for encoding in ("gzip", "GZIP", "deflate", "br", "zstd", "gzip, identity", "x-unheard-of"):
        refused = call(cluster.url, "PUT", "/fs/packed", PACKED, Content_Encoding=encoding)
        assert (refused.status, refused.error) == (415, "EMEDIATYPE"), encoding
        assert call(cluster.url, "HEAD", "/fs/packed").status == 404
        url = cluster.datanode_urls[0]
        shown = leave(cluster.datanodes[0])
        refused = call(url, "PUT", "/blocks/00000000000000ac", PACKED, Content_Encoding=encoding, X_DFS_Pass=shown)
        assert refused.status == 415
    for encoding in ("", "identity", "Identity"):
        assert call(cluster.url, "PUT", "/fs/packed", PACKED, Content_Encoding=encoding).status in (200, 201)
        assert read_file(cluster.url, "/fs/packed").body == PACKED


@pytest.mark.parametrize(("method", "query"), [("PUT", ""), ("POST", "?op=append")])
def test_a_body_must_match_its_content_md5(cluster: Cluster, method: str, query: str) -> None:
    path, stated = f"/fs/checked-{method}", b64encode(hashlib.md5(b"good").digest()).decode()
    call(cluster.url, "PUT", path, b"")
    assert call(cluster.url, method, path + query, b"good", Content_MD5=stated).status == 200
    for body in (b"", b"evil", bytes(1 << 20)):
        assert call(cluster.url, method, path + query, body, Content_MD5=stated).error == "EBADMSG"
    assert call(cluster.url, method, path + query, b"good", Content_MD5="no base 64").error == "EINVAL"
    assert read_file(cluster.url, path).body == b"good"


def test_a_packed_transfer_is_refused(cluster: Cluster) -> None:
    head = "PUT /fs/packed-2 HTTP/1.1\nHost: x\nTransfer-Encoding: gzip, chunked\n\n5\nhello\n0\n\n"
    assert ask(cluster.url, head)[0][0] in (400, 501)
    assert call(cluster.url, "HEAD", "/fs/packed-2").status == 404


@pytest.mark.parametrize("expect", ["Expect:", "Expect: 100-continue"])
def test_curl_sees_why_a_long_upload_is_refused(cluster: Cluster, tmp_path: Path, expect: str) -> None:
    body = tmp_path / "body"
    with body.open("wb") as file:
        file.truncate(300 << 20)
    command = ["curl", "-sS", "-T", str(body), f"{cluster.url}fs/bodies/there", "-w", " %{http_code} %{size_upload}"]
    headers = ["-H", expect, "-H", "If-None-Match: *"]
    done = subprocess.run([*command, *headers], capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    error, status, sent = done.stdout.rsplit(" ", 2)
    assert status == "412"
    assert '"ECONDITION"' in error
    assert int(sent) < 300 << 20
