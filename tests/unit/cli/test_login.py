"""Stored logins against a fake namenode: who finds them, where they are sent, and what a 401 says."""

import asyncio
import io
import json
import os
import pwd
import socket
import stat
from pathlib import Path

import fsspec
import pytest

from dfslib.cli.main import main
from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.namenode import HttpNameNode
from dfslib.errors import NoToken, Unavailable
from dfslib.runtime import docker_login, logins
from dfslib.runtime.logins import Login
from dfslib.runtime.shown_token import token_of_file
from dfslib.wire import routes
from dfslib.wire.messages import encode_error
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.client.fake_server import Reply
from tests.unit.client.test_shown_tokens import asking, shown

ADMIN, LIMITED, STALE = (f"dfs_{letter * 8}_{'s' * 43}" for letter in "abc")
CODE = "7GQ4-ZK2M-0XWD-R9TB"
RECORD = {"id": "a" * 8, "name": "", "path": "/", "rights": "admin", "created_s": 0, "expires_s": None}


@pytest.fixture(autouse=True)
def config(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.delenv("DFS_TOKEN", raising=False)
    monkeypatch.delenv("DFS_TOKEN_FILE", raising=False)


@pytest.fixture
def url(cluster):
    """A closed cluster with the file /f."""
    cluster.put("/f", b"content")

    def reply(status, body):
        return Reply(status, json.dumps(body).encode(), {"Content-Type": "application/json"})

    def refuse(error):
        headers = {routes.HEADER_ERROR: error.code, "Content-Type": "application/json"}
        return Reply(error.http_status, encode_error(error), headers)

    asking(cluster, ADMIN, LIMITED)
    guarded = cluster.namenode.handler

    def with_login(seen):
        if seen.target != routes.LOGIN:
            return guarded(seen)
        if seen.method == "GET":
            rights = {f"Bearer {ADMIN}": "admin", f"Bearer {LIMITED}": "ro"}.get(seen.headers.get("authorization"))
            return reply(
                200, {"status": "valid", "token": RECORD | {"rights": rights}} if rights else {"status": "unknown"}
            )
        assert "authorization" not in seen.headers
        is_right = json.loads(seen.body)["code"] == CODE
        return reply(201, RECORD | {"token": ADMIN}) if is_right else refuse(NoToken("wrong setup code"))

    cluster.namenode.handler = with_login
    return cluster.namenode.url


@pytest.fixture
def lookups(monkeypatch):
    """Stands in for an engine that runs the namenode. Yields the URLs of each lookup."""
    calls = []
    monkeypatch.setattr(docker_login, "token_from_engine", lambda urls: calls.append(urls) or ADMIN)
    return calls


def pipe(monkeypatch, data):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))


def test_after_login_no_client_needs_an_argument(run, url):
    host = url.split("/")[2]
    assert f"`dfs login {host}`" in run("cat", "/f").err
    assert run("login", host, "--code", CODE).status == 0
    assert stat.S_IMODE(logins.file_of(url).stat().st_mode) == 0o600
    assert run("cat", "/f").out == "content"
    with fsspec.open(f"dfs://{host}/f", skip_instance_cache=True) as file:
        assert file.read() == b"content"

    async def read():
        async with AsyncNameNode(host) as dfs:
            return await dfs.cat("/f")

    assert asyncio.run(read()) == b"content"
    assert "logged out" in run("logout", *host.split(":")).out
    assert run("cat", "/f").status == 1
    assert "not logged in" in run("logout").out


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
def test_a_token_is_read_as_editors_save_it(run, url, monkeypatch, tmp_path, encoding):
    data = f" {LIMITED}\r\n".encode(encoding)
    pipe(monkeypatch, data)
    assert run("login").status == 0
    assert logins.find(url) == Login(LIMITED, is_admin=False)
    (tmp_path / "token").write_bytes(data)
    assert token_of_file(tmp_path / "token") == LIMITED


@pytest.mark.parametrize(
    ("secret", "says"),
    [
        ("0" * 16, "wrong setup code"),
        (STALE, "does not accept"),
        (ADMIN[:-1], "neither a setup code"),
        ("", "no setup code"),
    ],
)
def test_a_failed_login_changes_nothing(run, url, monkeypatch, secret, says):
    logins.store([url], Login(LIMITED, is_admin=False))
    pipe(monkeypatch, secret.encode())
    result = run("login")
    assert result.status != 0
    assert says in result.err
    assert "sss" not in result.err
    assert logins.find(url).token == LIMITED


def test_the_code_is_not_spent_if_nothing_can_be_stored(run, url, cluster, tmp_path):
    (tmp_path / "config").touch()
    assert run("login", "--code", CODE).status == 1
    assert cluster.namenode.seen == []


def test_addresses_differ_in_everything_but_spelling():
    logins.store(["https://Nas:443/dfs/"], Login(ADMIN, is_admin=True))
    assert logins.find("https://nas/dfs/") is not None
    for other in (
        "http://nas:443/dfs/",
        "https://nas:444/dfs/",
        "https://nas/",
        "https://nas2/dfs/",
        "https://nas/DFS/",
    ):
        assert logins.find(other) is None


def test_a_token_goes_to_no_other_address_of_a_list(run, url, cluster, serve, monkeypatch):
    other = FakeCluster(serve)
    asking(other, ADMIN)
    logins.store([url], Login(ADMIN, is_admin=True))
    refused = run("--url", f"{other.namenode.url},{url}", "ls")
    assert shown(other.namenode.seen) == {None}
    hosts, file = refused.err.split("`")[1].removeprefix("dfs login ").split(" < ")
    pipe(monkeypatch, Path(file).read_bytes())
    other.namenode.handler = cluster.namenode.handler
    assert run("login", hosts).status == 0
    assert run("--url", hosts, "ls").out == "f\n"


def test_explicit_tokens_win_and_never_fall_back(url, cluster, monkeypatch, lookups):
    logins.store([url], Login(ADMIN, is_admin=True))
    with HttpNameNode(url, token=STALE) as dfs, pytest.raises(PermissionError, match="the given token"):
        dfs.ls("/")
    monkeypatch.setenv("DFS_TOKEN", STALE)
    with HttpNameNode(url) as dfs, pytest.raises(PermissionError, match="DFS_TOKEN"):
        dfs.ls("/")
    assert (shown(cluster.namenode.seen), lookups) == ({f"Bearer {STALE}"}, [])


def test_a_running_client_picks_up_a_new_login(url):
    logins.store([url], Login(STALE, is_admin=True))
    with HttpNameNode(url) as dfs:
        with pytest.raises(PermissionError, match="earlier cluster: run `dfs login 127"):
            dfs.ls("/")
        logins.store([url], Login(ADMIN, is_admin=True))
        assert dfs.cat("/f") == b"content"


def test_the_engine_replaces_an_admin_login_but_not_a_limited_one(run, url, lookups):
    logins.store([url], Login(STALE, is_admin=False))
    assert (run("ls").status, lookups) == (1, [])
    logins.store([url], Login(STALE, is_admin=True))
    assert (run("ls").status, run("ls").status, lookups) == (0, 0, [(url,)])
    assert logins.find(url).token == ADMIN


def test_a_client_that_stays_refused_creates_one_token(cluster, lookups):
    asking(cluster)
    with HttpNameNode(cluster.namenode.url) as dfs:
        for _ in range(3):
            with pytest.raises(PermissionError):
                dfs.ls("/")
    assert len(lookups) == 1


def test_an_engine_that_hangs_is_given_up(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind("engine.sock")
        silent.listen()
        monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine.sock")
        with pytest.raises(Unavailable, match="the Docker engine"):
            docker_login.token_from_engine(["http://127.0.0.1:1/"], limit_s=0.2)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_sudo_finds_the_callers_login_and_writes_to_roots_home(url, tmp_path, monkeypatch):
    def user(uid):
        return pwd.struct_passwd(("name", "x", uid, uid, "", str(tmp_path / str(uid)), ""))

    monkeypatch.setattr(pwd, "getpwuid", user)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "1000" / ".config"))
    logins.store([url], Login(LIMITED, is_admin=False))
    theirs = logins.file_of(url)
    os.utime(theirs, (0, 0))
    for path in (theirs, theirs.parent, theirs.parent.parent):
        os.chown(path, 1000, 1000)
    monkeypatch.setenv("SUDO_UID", "1000")
    with monkeypatch.context() as plain_sudo:
        plain_sudo.setenv("XDG_CONFIG_HOME", str(tmp_path / "0" / ".config"))
        assert logins.find(url).token == LIMITED
    logins.store([url], Login(ADMIN, is_admin=True))  # as under `sudo -E`
    assert logins.file_of(url).is_relative_to(tmp_path / "0")
    assert logins.find(url).token == ADMIN
    assert LIMITED in theirs.read_text()


@pytest.mark.parametrize("secret", [ADMIN, CODE])
def test_a_credential_in_the_place_of_the_host_is_neither_resolved_nor_repeated(secret, capsys, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: pytest.fail("it was looked up"))
    assert main(["login", secret, "--code", CODE]) == 2
    said = capsys.readouterr().err
    assert "give the namenode's address first" in said
    assert secret not in said
