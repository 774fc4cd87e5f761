"""Which servers are shown the token, what is done where it is refused, and where it must not appear."""

from __future__ import annotations

import asyncio
import errno
import io
import pickle
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.datanode import HttpDataNode
from dfslib.client.namenode import HttpNameNode
from dfslib.errors import NoToken
from dfslib.wire import routes
from dfslib.wire.messages import encode_error
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.client.fake_server import Handler, Reply, Seen, Serve

TOKEN, OTHER = "dfs_0a1b2c3d_secret", "dfs_4e5f6a7b_secret"


@pytest.fixture(autouse=True)
def no_token_around(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DFS_TOKEN", raising=False)
    monkeypatch.delenv("DFS_TOKEN_FILE", raising=False)


def asking(cluster: FakeCluster, *known: str) -> None:
    """Have the namenode ask for one of these tokens."""
    answer: Handler = cluster.namenode.handler

    def guarded(seen: Seen) -> Reply:
        if seen.headers.get("authorization") in [f"Bearer {token}" for token in known]:
            return answer(seen)
        refusal = NoToken()
        body = b"" if seen.method == "HEAD" else encode_error(refusal)
        headers = {routes.HEADER_ERROR: refusal.code, "Content-Type": "application/json"}
        return Reply(refusal.http_status, body, headers)

    cluster.namenode.handler = guarded


def shown(seen: list[Seen]) -> set[str | None]:
    return {request.headers.get("authorization") for request in seen}


def test_the_namenode_alone_is_shown_the_token(cluster: FakeCluster) -> None:
    """Both are 127.0.0.1, and differ in the port."""
    asking(cluster, TOKEN)
    with HttpNameNode(cluster.namenode.url, token=TOKEN) as dfs:
        dfs.tee("/f", b"content")
        assert dfs.cat("/f") == b"content"
        assert dfs.open("/f", "rb").read() == b"content"
        assert [str(entry) for entry in dfs.ls("/")] == ["f"]
    assert shown(cluster.namenode.seen) == {f"Bearer {TOKEN}"}
    assert len(cluster.datanode.seen) == 2
    assert shown(cluster.datanode.seen) == {None}


def test_a_datanode_below_the_namenodes_url_is_not_shown_it(cluster: FakeCluster, serve: Serve) -> None:
    """As behind a proxy that has both."""

    def proxy(seen: Seen) -> Reply:
        if seen.target.startswith("/files/"):
            return cluster.datanode.handler(seen)
        return cluster.namenode.handler(seen)

    front = serve(proxy)
    cluster.datanode_url = front.url
    cluster.put("/f", b"content")
    asking(cluster, TOKEN)
    with HttpNameNode(front.url, token=TOKEN) as dfs:
        assert dfs.cat("/f") == b"content"
    assert [(seen.target[:4], seen.headers.get("authorization")) for seen in front.seen] == [
        ("/fs/", f"Bearer {TOKEN}"),
        ("/fil", None),
    ]


def test_the_async_client_does_the_same(cluster: FakeCluster) -> None:
    asking(cluster, TOKEN)
    cluster.put("/f", b"content")

    async def read() -> bytes:
        async with AsyncNameNode(cluster.namenode.url, token=TOKEN) as dfs:
            content: bytes = await dfs.cat("/f")
            return content

    assert asyncio.run(read()) == b"content"
    assert shown(cluster.namenode.seen) == {f"Bearer {TOKEN}"}
    assert shown(cluster.datanode.seen) == {None}


def test_a_client_of_a_datanode_shows_none(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DFS_TOKEN", TOKEN)
    with HttpDataNode(cluster.datanode.url) as datanode:
        datanode.ping_alive()
    assert shown(cluster.datanode.seen) == {None}


def test_what_is_given_comes_before_the_environment(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "token").write_text(f"{OTHER}\n")
    monkeypatch.setenv("DFS_TOKEN_FILE", str(tmp_path / "token"))
    by_file = HttpNameNode(cluster.namenode.url)
    monkeypatch.setenv("DFS_TOKEN", TOKEN)
    for dfs in (by_file, HttpNameNode(cluster.namenode.url), HttpNameNode(cluster.namenode.url, token="given")):
        with dfs:
            dfs.exists("/")
    assert [seen.headers["authorization"] for seen in cluster.namenode.seen] == [
        f"Bearer {OTHER}", f"Bearer {TOKEN}", "Bearer given",
    ]  # fmt: skip


def test_a_file_is_read_anew_when_its_token_is_refused(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    file.write_text(OTHER)
    monkeypatch.setenv("DFS_TOKEN_FILE", str(file))
    asking(cluster, TOKEN)
    with HttpNameNode(cluster.namenode.url) as dfs:
        with pytest.raises(PermissionError):
            dfs.tee("/f", b"content")
        assert len(cluster.namenode.seen) == 1
        file.write_text(TOKEN)
        dfs.tee("/f", io.BytesIO(b"content"))
        assert len(cluster.namenode.seen) == 3
        assert cluster.data[b"f"] == b"content"
        file.unlink()
        assert dfs.exists("/f")


def test_it_is_read_anew_once(cluster: FakeCluster) -> None:
    asking(cluster, TOKEN)
    tokens: Iterator[str] = iter(f"t{number}" for number in range(10))
    with HttpNameNode(cluster.namenode.url, token=lambda: next(tokens)) as dfs, pytest.raises(PermissionError):
        dfs.stat("/")
    assert [seen.headers["authorization"] for seen in cluster.namenode.seen] == ["Bearer t0", "Bearer t1"]


@pytest.mark.parametrize(
    "work",
    [
        lambda dfs: dfs.stat("/f"),
        lambda dfs: dfs.exists("/f"),
        lambda dfs: dfs.cat("/f"),
        lambda dfs: dfs.tee("/f", b""),
        lambda dfs: dfs.status(),
        lambda dfs: next(dfs.watch("/")),
        lambda dfs: list(dfs.read_many(["/f"])),
        lambda dfs: dfs.backup(io.BytesIO()),
    ],
)
def test_a_refusal_says_how_a_token_is_shown(cluster: FakeCluster, work: Callable[[HttpNameNode], object]) -> None:
    asking(cluster, TOKEN)
    for token, says in ((None, "requires a token"), (OTHER, "does not accept the given token")):
        with HttpNameNode(cluster.namenode.url, token=token) as dfs, pytest.raises(PermissionError) as refused:
            work(dfs)
        error = refused.value
        assert error.errno == errno.EACCES
        assert error.strerror is not None
        assert says in error.strerror
        assert f"`dfs login {cluster.namenode.url.split('/')[2]}`" in error.strerror
        assert "secret" not in f"{error!r} {error} {error.__cause__!r} {error.__context__!r}"


def test_a_file_without_a_token_is_no_missing_file_of_dfs(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("DFS_TOKEN_FILE", str(tmp_path / "token"))
    for content in (None, b"", b"two words", b"\xff\xfe"):
        if content is not None:
            (tmp_path / "token").write_bytes(content)
        for work in (HttpNameNode.exists, HttpNameNode.cat):
            with HttpNameNode(cluster.namenode.url) as dfs, pytest.raises(PermissionError, match="the token file"):
                work(dfs, "/f")
    assert cluster.namenode.seen == []


@pytest.mark.parametrize("token", ["", " ", "a b", "a\n", "a\r\nX-Other: b", "a\0", "ü"])
def test_what_is_no_token_is_refused(token: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ValueError, match="must be a token"):
        HttpNameNode(token=token)
    if token not in ("", "a\0"):
        monkeypatch.setenv("DFS_TOKEN", token)
        with pytest.raises(ValueError, match=r"DFS_TOKEN=\.\.\. must be a token"):
            HttpNameNode()


def test_only_a_token_that_was_given_is_pickled(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DFS_TOKEN", TOKEN)
    with HttpNameNode(cluster.namenode.url) as dfs:
        dfs.exists("/")
        assert b"secret" not in pickle.dumps(dfs)
        assert "secret" not in f"{dfs!r} {vars(dfs)} {vars(dfs.transport)}"
    pickled = pickle.dumps(HttpNameNode(cluster.namenode.url, token=OTHER))
    with pickle.loads(pickled) as copy:
        copy.exists("/")
    assert cluster.namenode.seen[-1].headers["authorization"] == f"Bearer {OTHER}"
