"""Whatever is asked for is done, or refused with an error of ours: no fault of the server, and nothing half done."""

from __future__ import annotations

import re
import socket
from typing import Any
from urllib.parse import quote_from_bytes, urlsplit

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster
from tests.deadline import DEADLINE_S

PLAIN = st.sampled_from(
    ["a", "b", "dir", "..", ".", "", "%2e", "%2F", "%00", "%", "%zz", "x" * 300, "ä", "%C3%A4", "~", "#"]
)
SEGMENT = PLAIN | st.binary(max_size=6).map(quote_from_bytes)
PATH = st.lists(SEGMENT, max_size=4).map("/".join)
ROOT = st.sampled_from(
    ["/fs/", "/fs", "/%66s/", "http://fs1/fs/", "//fs/", "/files/", "/cluster/", "/cluster/layout/", "/"]
)
OPS = [
    "mkdir",
    "rename",
    "copy",
    "link",
    "symlink",
    "truncate",
    "append",
    "setattr",
    "setxattr",
    "removexattr",
    "touch",
]
NUMBER = st.integers(-1, 10**30).map(str) | st.sampled_from(["0", "1", "7", "644", "1e3", "", "nan", "\u0661"])
PARAMETER = st.one_of(
    st.sampled_from([*OPS, "xattrs", "none"]).map("op={}".format),
    PATH.map("to=/{}".format),
    st.tuples(
        st.sampled_from(["parents", "recursive", "follow", "redirect", "noreplace"]), st.sampled_from(["true", "x"])
    ).map("=".join),
    st.tuples(st.sampled_from(["size", "mode", "uid", "mtime", "limit", "replication"]), NUMBER).map("=".join),
    st.sampled_from(["name=user.x", "name=user.dfs.replication", "name=", "after=a", "after=%2F", "&&", "=", "?"]),
)
QUERY = st.lists(PARAMETER, max_size=4).map("&".join).map(lambda query: f"?{query}" if query else "")
HEADER = st.sampled_from(
    [
        "Expect: 100-continue",
        "Expect: nothing",
        "If-Match: *",
        "If-None-Match: *",
        'If-Match: "1-1"',
        "If-Unmodified-Since: Wed, 01 Jan 2020 00:00:00 GMT",
        "Range: bytes=0-1,0-1,5-",
        "Content-Encoding: gzip",
        "Content-Range: bytes 0-1/2",
        "X-DFS-Request-Id: same",
        "X-DFS-Request-Id: ",
        "Origin: null",
        "Accept-Encoding: gzip",
        "User-Agent: Mozilla/5.0",
        "Upgrade: websocket",
    ]
)
METHOD = st.sampled_from(["GET", "HEAD", "PUT", "DELETE", "POST", "PATCH", "OPTIONS", "PROPFIND"])


def send(url: str, data: bytes) -> tuple[int, bytes]:
    """A request after which the connection ends: the final status, and all that came."""
    parts = urlsplit(url)
    with socket.create_connection((parts.hostname, parts.port), timeout=DEADLINE_S) as connection:
        connection.sendall(data)
        received = b""
        while piece := connection.recv(65536):
            received += piece
    statuses = re.findall(rb"(?m)^HTTP/1\.[01] (\d{3})", received)
    return int(statuses[-1]), received


def tree(cluster: Cluster) -> Any:
    """All names and attributes but the times at which they were read."""
    found: dict[str, Any] = {}
    pending = [""]
    while pending:
        path = pending.pop()
        entries = call(cluster.url, "GET", f"/fs{path}/").json()["entries"]
        for entry in entries:
            name = entry.get("name_bytes") or quote_from_bytes(entry["name"].encode())
            found[f"{path}/{name}"] = entry
            if entry["type"] == "directory":
                pending.append(f"{path}/{name}")
    return found


@settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    method=METHOD,
    root=ROOT,
    path=PATH,
    query=QUERY,
    headers=st.lists(HEADER, max_size=2, unique_by=lambda line: line.partition(":")[0]),
    body=st.binary(max_size=20),
)
def test_any_request(
    cluster: Cluster, method: str, root: str, path: str, query: str, headers: list[str], body: bytes
) -> None:
    before = tree(cluster)
    lines = [f"{method} {root}{path}{query} HTTP/1.1", "Host: x", "Connection: close", f"Content-Length: {len(body)}"]
    status, answer = send(cluster.url, "\r\n".join([*lines, *headers, "", ""]).encode() + body)
    assert status < 500 or status == 501, answer
    if status >= 300:
        assert tree(cluster) == before, answer
    if status >= 400 and method != "HEAD" and b"aiohttp" in answer and b"application/json" in answer:
        assert b'{"error":"E' in answer
