"""Passwords, logins and members' own tokens, against real servers."""

from __future__ import annotations

import os
import unicodedata
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qs, urlsplit

import pytest

from dfs import HttpNameNode
from dfslib.runtime import logins
from tests.cluster.access.test_closed import bearer
from tests.cluster.clients.test_cli import ask
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.group import Group
from tests.cluster.harness.people import PASSWORD, add_person, basic, logged_in, new_name, post, waiting_login
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.webdav_gateway import lock_info, running_webdav
from tests.deadline import DEADLINE_S

OTHER = "another long password"


@pytest.fixture(autouse=True)
def _nobody_is_logged_in(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


@pytest.fixture(scope="module")
def root(cluster):
    return make_admin(cluster)


@pytest.fixture(scope="module")
def admin(cluster, root):
    with HttpNameNode(cluster.url, token=root) as dfs:
        yield dfs
    assert "battery" not in cluster.logs()


@pytest.fixture(scope="module")
def dav(cluster, root):
    with running_webdav(cluster, DFS_TOKEN=root, DFS_LOG_LEVEL="DEBUG") as gateway:
        yield gateway.url
        assert "battery" not in gateway.log.read_text()


def test_link_works_once_and_only_the_newest(cluster, admin):
    name = new_name()
    old = admin.add_user(name).password_url
    link = admin.set_user(name, reset_password=True).password_url
    assert post(cluster.url, "link", link=link.rpartition("=")[2]).json() == {"user": name}
    for wrong in (old, link[:-1], ""):
        with pytest.raises(OSError, match="link"):
            admin.set_password(wrong, PASSWORD)
    for weak in ("short", "a" * 20, name * 2, "root_" + PASSWORD, "two\nlines of text", "long enough" * 30):
        with pytest.raises(OSError, match="password"):
            admin.set_password(link, weak)
    assert admin.set_password(f" {link}\r\n", PASSWORD) == name
    with pytest.raises(PermissionError, match="used already"):
        admin.set_password(link, OTHER)
    assert link.rpartition("=")[2] not in cluster.logs()


def test_name_and_password_are_accepted_as_typed(cluster, admin):
    name = add_person(admin)
    with logged_in(cluster.url, f" {name.upper()} ", unicodedata.normalize("NFD", PASSWORD) + " ") as dfs:
        me = dfs.whoami()
        assert (me.token.user, me.token.rights, me.home, me.has_password) == (name, "rw", f"/home/{name}", True)
        dfs.write_text(f"{me.home}/note", "mine")
        dfs.log_out()
        assert dfs.whoami().status == "unknown"


def test_refusals_do_not_show_which_users_exist(cluster, admin):
    known, disabled, invited = add_person(admin), add_person(admin), admin.add_user(new_name()).name
    admin.disable_user(disabled)
    attempts = [(known, OTHER), (disabled, PASSWORD), (invited, ""), (new_name(), OTHER), ("no name/at all", OTHER)]
    answers = [post(cluster.url, "password", user=user, password=password) for user, password in attempts]
    assert {(answer.status, answer.body) for answer in answers} == {(401, answers[0].body)}


def test_guesses_are_limited_but_known_clients_get_in(cluster, admin, dav):
    name, browser = add_person(admin), {"User-Agent": "Mozilla/5.0"}
    first = post(cluster.url, "password", browser, user=name, password=PASSWORD, cookie=True)
    assert (first.status, first.body) == (204, b"")
    device = first.headers["set-cookie"].partition(";")[0]
    assert call(dav, "PROPFIND", "/", Depth="0", **basic(name)).status == 207
    cookie = call(dav, "PROPFIND", "/").headers["set-cookie"].partition(";")[0]
    assert call(dav, "PROPFIND", "/", Depth="0", Cookie=cookie, **basic(name)).status == 207
    assert ask(cluster.url, "login", "--user", name, input=PASSWORD.encode()).returncode == 0
    assert ask(cluster.url, "logout").returncode == 0
    with ThreadPoolExecutor(14) as pool:
        answers = list(pool.map(lambda guess: post(cluster.url, "password", user=name, password=str(guess)), range(14)))
    assert sorted(answer.status for answer in answers) == [401] * 10 + [429] * 4
    for stranger in ({"User_Agent": "other"}, {"X_Forwarded_For": "192.0.2.9"}, {"Cookie": f"{cookie}0"}):
        assert call(dav, "PROPFIND", "/", Depth="0", **stranger, **basic(name)).status == 429
    for known in ({}, {"Cookie": cookie, "User_Agent": "upgraded"}):
        assert call(dav, "PROPFIND", "/", Depth="0", **known, **basic(name)).status == 207
    assert post(cluster.url, "password", {"Cookie": f"{device}0"}, user=name, password=PASSWORD).status == 429
    assert post(cluster.url, "password", {"Cookie": device}, user=name, password=PASSWORD).status == 201
    assert ask(cluster.url, "login", "--user", name.upper(), input=PASSWORD.encode()).returncode == 0
    assert ask(cluster.url, "passwd", input=f"{PASSWORD}\n{OTHER}\n".encode()).returncode == 0
    assert ask(cluster.url, "login", "--user", name, input=OTHER.encode()).returncode == 0


def test_new_password_ends_other_logins_and_keeps_tokens(cluster, admin, dav):
    name = add_person(admin)
    with logged_in(cluster.url, name) as dfs, logged_in(cluster.url, name) as other:
        token = dfs.create_token().token
        assert call(dav, "PUT", f"/home/{name}/file", b"x", **basic(name)).status == 201
        with pytest.raises(PermissionError, match="password is wrong"):
            dfs.change_password(name, "not the old one", OTHER)
        dfs.change_password(name, PASSWORD, OTHER)
        assert (dfs.whoami().status, other.whoami().status) == ("valid", "unknown")
        assert call(dav, "GET", f"/home/{name}/file", **basic(name)).status == 401
        assert call(dav, "GET", f"/home/{name}/file", **basic(name, OTHER)).body == b"x"
        admin.set_user(name, reset_password=True)
        assert dfs.whoami().status == "unknown"
        assert call(dav, "GET", f"/home/{name}/file", **basic(name, OTHER)).status == 401
    assert call(dav, "GET", f"/home/{name}/file", **basic("anything", token)).body == b"x"


def test_webdav_applies_the_rights_of_the_user(admin, dav):
    name, colleague = add_person(admin), add_person(admin)
    path = f"/home/{name}/file"
    assert call(dav, "PUT", path, bytes(300_000), **basic(name)).status == 201
    assert admin.stat(path).uid == admin.user(name).uid
    assert call(dav, "HEAD", path, **basic(f"OFFICE\\{name}", encoding="latin-1")).status == 200
    assert call(dav, "GET", path, **basic(colleague)).status in (403, 404)
    admin.disable_user(name)
    assert call(dav, "HEAD", path, **basic(name)).status == 401
    admin.enable_user(name)
    assert call(dav, "HEAD", path, **basic(name)).status == 200


def test_directories_above_the_home_do_not_show_other_users(cluster, admin, dav):
    name = add_person(admin)
    with logged_in(cluster.url, name) as dfs:
        token = bearer(dfs.create_token().token)

        def seen():
            return [
                [dfs.stat(path) for path in ("/", "/home", f"/home/{name}/..")],
                call(cluster.url, "GET", "/fs/", **token).body,
                call(cluster.url, "POST", "/fs/home?op=mkdir&parents=true", b"", **token).body,
                [call(dav, "PROPFIND", path, Depth="1", **basic(name)).body for path in ("/", "/home/")],
            ]

        before = seen()
        admin.add_user(new_name())
        admin.mkdir(f"/{new_name()}")
        assert seen() == before
        assert dfs.stat("/home").nlink == 3


def test_member_manages_only_own_tokens(cluster, admin):
    name, colleague = add_person(admin), add_person(admin)
    foreign, home = admin.create_token(user=colleague, name="foreign"), f"/home/{name}"
    admin.link_bucket(f"of-{colleague}", f"/home/{colleague}")
    with logged_in(cluster.url, name) as dfs:
        token, key, link = dfs.create_token(home, "ro"), dfs.create_s3_key(), dfs.share(home)
        assert {(one.user, one.rights, one.login) for one in dfs.tokens()} == {
            (name, "ro", False), (name, "rw", False), (name, "rw", True)
        }  # fmt: skip
        for wider in ({"rights": "admin"}, {"uid": 0}, {"user": colleague}, {"path": f"/home/{colleague}"}):
            with pytest.raises(OSError, match=r"admin|outside"):
                dfs.create_token(**wider)
        with pytest.raises(OSError, match="outside") as refusal:
            dfs.create_s3_key(f"/buckets/of-{colleague}")
        assert "/home" not in str(refusal.value)
        for target in (foreign.id, foreign.name, colleague):
            with pytest.raises(FileNotFoundError):
                dfs.revoke_token(target)
        for method in ("GET", "POST", "DELETE"):
            assert call(cluster.url, method, "/cluster/tokens", **bearer(token.token)).status == 403
        with pytest.raises(PermissionError):
            dfs.users()
        dfs.revoke_token(key.access_key)
        assert [one.id for one in dfs.revoke_token(path="/home/" + name) if not one.login] == []
    with logged_in(cluster.url, name) as later:
        assert [one.id for one in later.shares()] == [link.id]
    assert foreign.id in [one.id for one in admin.tokens()]


def test_commands_set_a_password_log_in_and_log_out(cluster, admin):
    url, name = cluster.url, new_name()
    link = admin.add_user(name).password_url
    assert ask(url, "passwd", "--link", link, input=PASSWORD.encode()).returncode == 0
    assert b"password is wrong" in ask(url, "login", "--user", name, input=OTHER.encode()).stderr
    done = ask(url, "login", "--user", name, input=f"\ufeff{PASSWORD}\r\n".encode())
    assert f" as {name} until ".encode() in done.stdout
    assert ask(url, "passwd", input=f"{PASSWORD}\n{OTHER}\n".encode()).returncode == 0
    assert ask(url, "token", "create", "--ro", "--path", f"/home/{name}").stdout.startswith(b"dfs_")
    assert b"secret_key" in ask(url, "s3", "key", "create").stdout
    assert b"existing directory" in ask(url, "s3", "key", "create", "--path", f"/home/{name}/typo").stderr
    assert b"(login)" in ask(url, "token", "ls").stdout
    token = logins.find(url).token
    assert ask(url, "logout").returncode == 0
    assert call(url, "GET", "/login", **bearer(token)).json()["status"] == "unknown"


def test_login_says_when_a_member_replaces_the_stored_admin_token(cluster, admin):
    for role in ("admin", "member"):
        logins.store([cluster.url], logins.Login(admin.create_token(rights="admin").token, is_admin=True))
        done = ask(cluster.url, "login", "--user", add_person(admin, role=role), input=PASSWORD.encode())
        assert (done.returncode, b"replaces your admin token" in done.stderr) == (0, role == "member")


def test_only_a_login_with_the_code_approves_a_command(cluster, admin):
    name = add_person(admin)
    login, token = (bearer(one.token) for one in (admin.log_in(name, PASSWORD), admin.create_token(user=name)))
    with waiting_login(cluster.url) as (command, link, code):
        (request,) = parse_qs(urlsplit(link).fragment)["approve"]
        assert post(cluster.url, "approve", request=request, code=code).status == 401
        assert post(cluster.url, "approve", token, request=request, code=code).status == 403
        assert post(cluster.url, "approve", login, request=request, code=code + "0").status == 400
        assert post(cluster.url, "approve", login, request=request, code=f"{code[:3]} {code[3:]}").status == 204
        assert command.wait(DEADLINE_S) == 0
    assert ask(cluster.url, "ls", f"/home/{name}").returncode == 0


def test_logins_links_and_webdav_locks_survive_a_failover(tmp_path):
    group = Group(tmp_path, datanodes=1)
    try:
        group.start()
        old, follower = group.leader(), group.follower()  # the harness needs an open cluster to find them
        with group.client() as anybody:
            root = anybody.create_token(rights="admin").token
        with HttpNameNode(group.url, token=root) as admin, running_webdav(group, DFS_TOKEN=root) as gateway:
            name, link = add_person(admin), admin.add_user(new_name()).password_url
            login = post(follower.url, "password", user=name, password=PASSWORD).json()["token"]
            path = f"/home/{name}/file"
            lock = call(gateway.url, "LOCK", path, lock_info(), **basic(name)).headers["lock-token"]
            old.kill()
            wait_until(lambda: call(follower.url, "GET", "/login").json()["namenode"] == "open", "it serves")
            assert call(follower.url, "HEAD", f"/fs{path}", **bearer(login)).status == 200
            assert call(gateway.url, "PUT", path, b"x", If=f"({lock})", **basic(name)).status == 204
            assert admin.log_in(admin.set_password(link, OTHER), OTHER).login
    finally:
        group.stop()


def test_closing_a_client_closes_its_socket_while_an_error_is_kept(cluster, root):
    before = set(os.listdir("/proc/self/fd"))  # noqa: PTH208
    with HttpNameNode(cluster.url) as dfs, pytest.raises(PermissionError) as refusal:
        dfs.log_in(new_name(), OTHER)
    assert set(os.listdir("/proc/self/fd")) <= before, refusal  # noqa: PTH208
