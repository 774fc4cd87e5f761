"""`dfs token` against a namenode whose answers the test writes."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from dfslib.security.keys import ROOT_FILE, root_of
from dfslib.security.tokens import is_of_operator
from dfslib.wire.messages import encode
from dfslib.wire.routes import HEADER_ERROR
from dfslib.wire.tokens import NewTokenBody, TokenBody, TokensBody
from tests.unit.cli.command import Run
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.client.fake_server import Reply

TOKEN = "dfs_3f2a77c1_" + "s" * 43
BODY = TokenBody(id="3f2a77c1", name="a tablet", path="/photos", rights="ro", created_s=1, expires_s=None)
MADE = NewTokenBody(id="3f2a77c1", name="", path="/", rights="rw", created_s=1, expires_s=2, token=TOKEN)
Asked = list[tuple[str, dict[str, bytes]]]


@pytest.fixture(autouse=True)
def no_key_around(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("DFS_TOKEN", "DFS_TOKEN_FILE", "DFS_DB_PATH", "DFS_SECRET_FILE"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def asked(cluster: FakeCluster) -> Asked:
    """Methods and parameters of the requests. There is one token."""
    seen: Asked = []

    def administer(path: str, query: dict[str, bytes]) -> Reply:
        assert path == "/cluster/tokens"
        method = cluster.namenode.seen[-1].method
        seen.append((method, dict(query)))
        if method == "POST":
            return Reply(201, encode(MADE))
        return Reply(200, encode(TokensBody([BODY])))

    cluster.administer = administer
    return seen


def test_the_token_alone_is_the_output_of_create(run: Run, asked: Asked) -> None:
    result = run("token", "create", "--path", "photos", "--ro", "--ttl", "30d", "--name", "a & b")
    assert (result.status, result.out) == (0, f"{TOKEN}\n")
    expected = {"path": b"/photos", "rights": b"ro", "ttl": b"2592000", "name": b"a & b"}
    assert asked[-1] == ("POST", expected)
    assert "will not be shown again" in result.err
    assert TOKEN not in result.err
    run("token", "create")
    assert asked[-1] == ("POST", {"path": b"/", "rights": b"rw"})
    assert run("-q", "token", "create").err == ""
    assert run("token", "create", "--json").json["token"] == TOKEN


def test_who_makes_the_first_one_is_told_what_that_means(run: Run, cluster: FakeCluster, asked: Asked) -> None:
    assert "need a token from now on" not in run("token", "create").err
    administer = cluster.administer

    def none_yet(path: str, query: dict[str, bytes]) -> Reply:
        answer = administer(path, query)
        return answer if answer.status == 201 else Reply(200, encode(TokensBody([])))

    cluster.administer = none_yet
    assert "need a token from now on" in run("token", "create").err
    assert run("token", "ls").out == "there are no tokens\n"


def test_ls(run: Run, asked: Asked) -> None:
    head, line = run("token", "ls").out.splitlines()
    assert head.split() == ["ID", "RIGHTS", "USER", "PATH", "CREATED", "EXPIRES", "NAME"]
    assert line.split()[:4] == ["3f2a77c1", "ro", "root", "/photos"]
    assert line.split()[6:] == ["never", "a", "tablet"]
    assert run("token", "ls", "--json").json == [
        {
            "id": "3f2a77c1",
            "name": "a tablet",
            "path": "/photos",
            "rights": "ro",
            "created_s": 1,
            "expires_s": None,
            "uid": None,
            "gid": None,
            "groups": [],
            "access_key": None,
            "user": None,
            "login": False,
        }
    ]


def test_revoke(run: Run, cluster: FakeCluster, asked: Asked) -> None:
    assert run("token", "revoke", "3f2a77c1").out == "revoked: 3f2a77c1\n"
    assert run("token", "revoke", "--path", "photos").out == "revoked: photos\n"
    assert run("token", "revoke", TOKEN).out == "revoked: 3f2a77c1\n"
    assert asked == [("DELETE", {"id": b"3f2a77c1"}), ("DELETE", {"path": b"/photos"}), ("DELETE", {"id": b"3f2a77c1"})]
    assert not any("sss" in seen.target for seen in cluster.namenode.seen), "a whole token is in no URL"


@pytest.mark.parametrize(
    "words",
    [
        "token", "token make", "token revoke", "token revoke a --path /b", "token ls a", "token create a",
        "token ls --ro", "token create --gid 5", "token create --admin --uid 5", "token create --uid 5 --groups a,b",
        "token revoke a --ttl 3d", "token ls --path /a", "token create --ro --rw",
        "token create --ttl 30", "token create --ttl 0d", "token create --ttl 5300w1d", "token create --ttl 99999d",
        "token create --name=", "token ls --data-dir /a --secret-file /b", "token ls --secret-file /dev/null",
    ],
)  # fmt: skip
def test_bad_usage_asks_for_nothing(run: Run, cluster: FakeCluster, words: str) -> None:
    result = run(*words.split())
    assert (result.status, result.out) == (2, "")
    assert result.err.startswith("dfs: ")
    assert cluster.namenode.seen == []


def test_a_token_that_is_none_is_bad_usage(run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DFS_TOKEN", "dfs_0_secret x")
    result = run("ls", "/")
    assert result.status == 2
    assert "DFS_TOKEN=... must be a token" in result.err
    assert "secret" not in result.err
    assert cluster.namenode.seen == []


def test_a_refusal_is_told_once_and_not_for_each_path(run: Run, cluster: FakeCluster) -> None:
    refusal = Reply(401, b"", {HEADER_ERROR: "ENOTOKEN"})
    cluster.faults = {("namenode", method): [refusal] * 9 for method in ("GET", "HEAD")}
    result = run("stat", "/a", "/b", "/c")
    assert (result.status, result.err.count("requires a token"), result.err.count("\n")) == (1, 1, 1)


def test_who_can_read_the_clusters_key_shows_it(
    run: Run, cluster: FakeCluster, asked: Asked, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, secret = tmp_path / "namenode", tmp_path / "secret"
    folder.mkdir()
    missing = run("token", "ls", "--data-dir", str(folder))
    assert (missing.status, missing.err) == (1, f"dfs: {folder}/cluster.key: No such file or directory\n")
    assert cluster.namenode.seen == []
    (folder / ROOT_FILE).write_bytes(b"a" * 64 + b"\n")
    secret.write_bytes(b"b" * 20 + b"\n")

    def shown() -> str:
        return cluster.namenode.seen[-1].headers.get("authorization", "").removeprefix("Bearer ")

    by_folder, by_secret = (root_of(b"a" * 64), root_of(b"b" * 20))
    assert run("token", "ls", "--data-dir", str(folder)).status == 0
    assert is_of_operator(by_folder, shown(), time.time())
    assert run("token", "ls", "--secret-file", str(secret)).status == 0
    assert is_of_operator(by_secret, shown(), time.time())
    assert run("token", "ls").status == 0
    assert shown() == ""
    monkeypatch.setenv("DFS_DB_PATH", str(folder))
    run("token", "ls")
    assert is_of_operator(by_folder, shown(), time.time())
    monkeypatch.setenv("DFS_SECRET_FILE", str(secret))
    run("token", "ls")
    assert is_of_operator(by_secret, shown(), time.time())
    monkeypatch.setenv("DFS_TOKEN", TOKEN)
    run("token", "ls")
    assert shown() == TOKEN
