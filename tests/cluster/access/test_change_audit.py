"""DFS_AUDIT=changes over HTTP, the immutable flag by kind of token, and tokens that clients put in the wrong place."""

from __future__ import annotations

import asyncio
import base64
import json
import socket
from urllib.parse import urlsplit

import pytest

from dfslib.cli.main import main
from dfslib.client.namenode import HttpNameNode
from dfslib.client.uploads import SINGLE_BYTES
from dfslib.wire import session
from tests.cluster.api.test_sessions import Client
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.plain_http import call
from tests.deadline import DEADLINE_S

IMMUTABLE = "trusted.dfs.immutable"


def changes(cluster):
    """Return the audit's changes. The cluster must log JSON."""
    lines = map(json.loads, cluster.namenode.log.read_text().splitlines())
    return [line for line in lines if (line["logger"], line["event"]) == ("dfs.audit", "change")]


def test_each_change_is_logged_once(make_cluster):
    cluster = make_cluster(1, DFS_AUDIT="changes", DFS_LOG_FORMAT="json", DFS_LOG_LEVEL="ERROR")
    with HttpNameNode(cluster.url, token=make_admin(cluster)) as admin:
        token = admin.create_token(name="backup job")
    with HttpNameNode(cluster.url, token=token.token) as dfs:
        dfs.makedirs("/d")
        dfs.makedirs("/d", exist_ok=True)
        dfs.write_bytes("/d/f", bytes(200_000))
        dfs.read_bytes("/d/f")
        dfs.chmod("/d/f", 0o600)
        dfs.copy("/d/f", "/d/g")
        dfs.rename("/d/g", "/h")
        with pytest.raises(OSError, match="not empty"):
            dfs.rmdir("/d")
        dfs.rm("/d", recursive=True)
    for _ in range(2):
        headers = {"Authorization": f"Bearer {token.token}", "X_DFS_Request_Id": "repeated"}
        assert call(cluster.url, "DELETE", "/fs/h", None, **headers).status < 300
    found = changes(cluster)
    assert [(line["action"], line["path"], line.get("to")) for line in found] == [
        ("mkdir", "/d", None), ("put", "/d/f", None), ("setattr", "/d/f", None), ("copy", "/d/f", "/d/g"),
        ("rename", "/d/g", "/h"), ("delete-tree", "/d", None), ("delete", "/h", None),
    ]  # fmt: skip
    assert {(line["who"], line["token_name"], line["address"]) for line in found} == {
        (token.id, "backup job", "127.0.0.1")
    }


def test_uploads_in_parts_and_batches_are_logged_once_per_file(make_cluster, tmp_path):
    cluster = make_cluster(1, DFS_AUDIT="changes", DFS_LOG_FORMAT="json")
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree/small").write_bytes(b"x")
    with HttpNameNode(cluster.url) as dfs:
        dfs.write_bytes("/large", b"x" * (SINGLE_BYTES + 1))
        assert [(line["action"], line["path"]) for line in changes(cluster)] == [("put", "/large")]
        dfs.put(tmp_path / "tree", "/tree")
    assert [line["action"] for line in changes(cluster) if line["path"] == "/tree/small"] == ["put"]


def test_a_name_cannot_forge_a_line(make_cluster):
    cluster = make_cluster(1, DFS_AUDIT="changes")
    with HttpNameNode(cluster.url) as dfs:
        dfs.mkdir(b"/a\nchange who=key \x1b\xff")
    assert r"action=mkdir path='/a\nchange who=key \x1b\udcff' who=anybody" in cluster.namenode.log.read_text()


def test_only_an_administrator_clears_the_immutable_flag(make_cluster):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as anybody:  # the cluster is still open
        ino = anybody.tee("/d/f", b"kept", parents=True, uid=1000).ino
        anybody.setxattr("/d/f", IMMUTABLE, b"")
        anybody.removexattr("/d/f", IMMUTABLE)

    async def clear_in_session(token):
        mount = Client(cluster.url, token)
        await mount.connect()
        directory = await mount.attributes(session.Lookup(1, b"d"))
        await mount(session.Lookup(directory.attr.ino, b"f"))
        answer = await mount(session.RemoveXattr(ino, IMMUTABLE.encode()))
        await mount.close()
        return answer

    with HttpNameNode(cluster.url, token=make_admin(cluster)) as admin:
        tokens = [admin.create_token(**options).token for options in ({}, {"path": "/d"}, {"uid": 1000})]
        with HttpNameNode(cluster.url, token=tokens[0]) as writer:
            writer.setxattr("/d/f", IMMUTABLE, b"")
        for token in tokens:
            assert asyncio.run(clear_in_session(token)) == "EPERM"
            with HttpNameNode(cluster.url, token=token) as writer:
                with pytest.raises(PermissionError):
                    writer.removexattr("/d/f", IMMUTABLE)
                with pytest.raises(PermissionError):
                    writer.write_bytes("/d/f", b"lost")
                with pytest.raises(PermissionError):
                    writer.rm("/d", recursive=True)
        assert admin.read_bytes("/d/f") == b"kept"
        admin.removexattr("/d/f", IMMUTABLE)
        admin.rm("/d/f")
    assert "dfs.audit change" not in cluster.namenode.log.read_text()


def test_a_token_for_a_missing_directory_says_so(make_cluster, capfd, monkeypatch):
    cluster = make_cluster(1)
    monkeypatch.setenv("DFS_TOKEN", make_admin(cluster))
    for is_new in (True, False):
        assert main(["--url", cluster.url, "-q", "token", "create", "--path", "/fotos"]) == 0
        assert ("/fotos did not exist and was created" in capfd.readouterr().err) == is_new


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_no_token_reaches_a_log(make_cluster, log_format):
    cluster = make_cluster(1, DFS_AUDIT="changes", DFS_LOG_LEVEL="DEBUG", DFS_LOG_FORMAT=log_format)
    token = make_admin(cluster)
    basic = base64.b64encode(f"user:{token}".encode()).decode()
    heads = [
        f"GET /fs/?token={token} HTTP/1.1",
        f"GET /fs/{token.replace('_', '%5F')} HTTP/1.1",
        f"GET /fs/{'x' * 260}/{token} HTTP/1.1",
        f"GET /files/1/1/f?key={token} HTTP/1.1\r\nX-DFS-Request-Id: a-request-of-{token}",
        f"PUT /fs/{token} HTTP/1.1\r\nAuthorization: Bearer {token}\r\nContent-Length: 0",
        f"GET /fs/ {token} HTTP/1.1",
        f"{token[20:]} / HTTP/1.1",
        f"GET /fs/ HTTP/1.1\r\nAuthorization Bearer {token}",
        f"GET /fs/ HTTP/1.1\r\nAuthorization: Basic  {basic}\x01",
    ]
    for url in (cluster.url, cluster.datanode_urls[0]):
        for head in heads:
            with socket.create_connection(("127.0.0.1", urlsplit(url).port), DEADLINE_S) as connection:
                connection.sendall(f"{head}\r\nHost: localhost\r\n\r\n".encode())
                assert connection.recv(100).startswith(b"HTTP/1.")
    logs = cluster.namenode.log.read_text() + cluster.datanodes[0].log.read_text()
    assert f"{token[:13]}..." in logs
    assert "malformed request" in logs
    assert [part for part in (token[13:25], token[25:37], token[-12:], basic[30:50]) if part in logs] == []
