"""What tokens allow through WebDAV, and how locks outlast gateways and namenodes."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dfs import HttpNameNode
from dfslib.errors import NoToken
from dfslib.namenode.access.clients import Clients
from dfslib.security.keys import root_of
from tests.cluster.gateways.test_webdav import COLOR
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, free_ports, wait_until
from tests.cluster.harness.s3_gateway import S3Gateway
from tests.cluster.harness.webdav_gateway import Dav, lock_info, running_webdav, update


@pytest.fixture(scope="module")
def admin(cluster: Cluster) -> str:
    with HttpNameNode(cluster.url) as client:
        return client.create_token("/", "admin").token


@pytest.fixture(scope="module")
def dfs(cluster: Cluster, admin: str) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url, token=admin) as client:
        yield client


@pytest.fixture(scope="module")
def gateway(cluster: Cluster, admin: str) -> Iterator[S3Gateway]:
    with running_webdav(cluster, DFS_TOKEN=admin, DFS_LOG_LEVEL="DEBUG") as running:
        yield running
        assert running.troubles() == []
        assert admin not in running.log.read_text() + cluster.logs()


@pytest.fixture
def dav(gateway: S3Gateway, admin: str) -> Dav:
    return Dav.in_new_directory(gateway.url, admin)


def changes_of(client: Dav, path: str) -> set[int]:
    return {
        client.status("PUT", path, b"x"),
        client.status("PUT", path, bytes(100_000)),
        client.status("MKCOL", f"{path}-new"),
        client.status("DELETE", path),
        client.status("PROPPATCH", path, update(COLOR)),
        client.status("LOCK", path, lock_info()),
        client.transfer("MOVE", path, f"{path}-moved"),
        client.transfer("COPY", path, f"{path}-copy"),
    }


def test_every_call_needs_a_valid_token(dav: Dav, dfs: HttpNameNode) -> None:
    dav.put("file")
    revoked = dfs.create_token("/", "rw")
    assert replace(dav, token=revoked.token).get("file") == b"data"
    dfs.revoke_token(revoked.id)
    for token in ("", "wrong", "é", revoked.token, dfs.create_s3_key().secret_key):
        client = replace(dav, token=token)
        assert changes_of(client, "file") == {client.status("PROPFIND", "", Depth="1")} == {401}
        assert client.send("GET", "file").headers["www-authenticate"].startswith("Basic ")
    reader = replace(dav, token=dfs.create_token("/", "ro").token)
    assert (changes_of(reader, "file"), reader.get("file"), reader.members()) == ({403}, b"data", ["file"])


def test_a_scope_holds_and_its_ancestors_show_only_the_way(dav: Dav, dfs: HttpNameNode) -> None:
    dfs.mkdir(f"{dav.top}/home/ann", parents=True)
    dav.put("home/anna")
    dav.put("home/ann/file")
    dav.status("PROPPATCH", "home", update(COLOR))
    dfs.symlink("../anna", f"{dav.top}/home/ann/link")
    dfs.symlink("..", f"{dav.top}/home/ann/up")
    ann = replace(dav, token=dfs.create_token(f"{dav.top}/home/ann", "rw").token)
    assert replace(ann, top="").members() == [f"{dav.top[1:]}/"]
    assert (ann.members("home"), ann.members("home/ann")) == (["ann/"], ["file"])
    assert b"anna" not in ann.get("home")
    assert b">red<" not in ann.send("PROPFIND", "", Depth="1").body
    assert changes_of(ann, "home/anna") == changes_of(ann, "home/missing") == {403}
    assert ann.status("GET", "home/anna") == ann.status("GET", "home/missing") == 403
    assert ann.status("GET", "home/ann/link") == ann.status("GET", "home/ann/up/anna") == 404
    assert ann.status("PUT", "home/ann/link", b"x") == ann.status("PUT", "home/ann/up/anna", b"x") == 409
    assert ann.transfer("COPY", "home/anna", "home/ann/x") == ann.transfer("MOVE", "home/ann/file", "home/x") == 403
    assert ann.status("DELETE", "home/ann") == ann.status("LOCK", "home", lock_info()) == 403
    assert ann.status("MKCOL", "home") == ann.status("MKCOL", "home/ann") == 405
    etag = dav.send("HEAD", "home/anna").headers["etag"]
    assert ann.status("PUT", "home/ann/file", b"x", If=f"<{dav.top}/home/anna> ([{etag}])") == 412
    assert ann.transfer("MOVE", "home/ann/file", "home/ann/moved") == 201


def test_a_token_with_a_uid_obeys_modes(dav: Dav, dfs: HttpNameNode) -> None:
    dfs.mkdir(f"{dav.top}/own", mode=0o777)
    dfs.mkdir(f"{dav.top}/tree/closed", parents=True)
    for path, mode in (("tree/secret", 0o600), ("tree/public", 0o444), ("tree/closed", 0o700)):
        if path != "tree/closed":
            dav.put(path)
        dav.status("PROPPATCH", path, update(COLOR))
        dfs.chmod(f"{dav.top}/{path}", mode)
    user = replace(dav, token=dfs.create_token("/", "rw", uid=1234, gid=1234).token)
    assert changes_of(user, "tree/public") == {403}
    assert user.status("GET", "tree/secret") == user.status("PROPFIND", "tree/closed", Depth="1") == 403
    assert user.find("tree/secret", COLOR) == {f"{dav.top}/tree/secret": {}}
    answer = user.send("COPY", "tree", Destination=f"{dav.top}/own/copy")
    assert (answer.status, answer.body.count(b"403 Forbidden"), user.members("own/copy")) == (207, 2, ["public"])
    assert b">red<" in user.send("PROPFIND", "own/copy/public", Depth="0").body
    user.put("own/big", bytes(17 << 20))
    made = [dfs.stat(f"{dav.top}/own/{name}") for name in ("big", "copy/public")]
    assert [(one.uid, one.mode & 0o777) for one in made] == [(1234, 0o644), (1234, 0o444)]
    assert user.transfer("COPY", "tree", "own/copy") == 207
    assert user.status("MKCOL", "own/kept") == 201
    user.put("own/kept/file")
    assert f"{dav.top}/own/kept/secret<".encode() in user.send("COPY", "tree", Destination=f"{dav.top}/own/kept").body
    assert (user.members("own"), user.members("own/kept")) == (["big", "copy/", "kept/"], ["file"])
    dfs.chmod(f"{dav.top}/own", 0o1777)
    assert user.status("LOCK", "own", lock_info()) == 403
    token = user.lock("own/big")
    assert user.status("DELETE", "own/big", If=f"({token})") == user.status("DELETE", "own/copy") == 204


def test_a_lock_token_is_of_no_use_to_another_client(dav: Dav, dfs: HttpNameNode) -> None:
    ann, bob = (replace(dav, token=dfs.create_token("/", "rw").token) for _ in range(2))
    token = ann.lock("file")
    assert bob.status("PUT", "file", b"x", If=f"({token})") == 423
    assert bob.status("LOCK", "file", If=f"({token})") == 412
    assert bob.status("UNLOCK", "file", Lock_Token=token) == 403
    dav.unlock("file", token)
    bob.put("file")


def test_revoking_a_token_ends_its_locks(dav: Dav, dfs: HttpNameNode) -> None:
    made = dfs.create_token("/", "rw")
    replace(dav, token=made.token).lock("file")
    dav.lock("other")
    dfs.revoke_token(made.id)
    wait_until(lambda: dav.status("PUT", "file", b"x") == 204, "the lock has ended")
    assert dav.status("PUT", "other", b"x") == 423


def test_a_lock_outlasts_its_gateway_and_a_failover(tmp_path: Path) -> None:
    group = Group(tmp_path, 3, 1)
    try:
        group.start()
        with running_webdav(group, "first") as first, running_webdav(group, "second") as second:
            dav = Dav.in_new_directory(first.url)
            token, other = dav.lock("file"), replace(dav, url=second.url)
            assert other.status("PUT", "file", b"x") == 423
            first.kill()
            group.leader().kill()
            assert other.status("PUT", "file", b"x") == 423
            assert other.status("LOCK", "file", If=f"({token})") == 200
            other.put("file", If=f"({token})")
            other.unlock("file", token)
            other.put("file")
    finally:
        group.stop()


def test_a_gateway_does_not_open_a_loopback_cluster_to_the_network() -> None:
    engine = SimpleNamespace(read=lambda query: query(SimpleNamespace(get=lambda key: None)))  # no token exists

    def clients(demanded: bool | None) -> Clients:
        return Clients(engine, root_of(b"k" * 32), lambda: 0, demanded=demanded)

    assert clients(None).behind_gateway("", is_exposed=False).may_write
    assert clients(False).behind_gateway("", is_exposed=True).may_write
    for password in ("", "anything"):
        with pytest.raises(NoToken):
            clients(None).behind_gateway(password, is_exposed=True)


def test_the_command_serves_until_it_is_stopped(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1)
    (port,) = free_ports(1)
    command = [sys.executable, "-m", "dfs", "webdav", "serve", "--namenode", cluster.url, "--port", str(port)]
    with subprocess.Popen([*command, "--data-dir", tmp_path / "state"], stdout=subprocess.PIPE, text=True) as server:
        try:
            assert f":{port}" in server.stdout.readline()
            wait_until(lambda: Dav(f"http://127.0.0.1:{port}").status("MKCOL", "new") == 201, "it serves")
        finally:
            server.terminate()
    assert server.returncode == 0
