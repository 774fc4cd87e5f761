"""Snapshots, versions, restores and purges over HTTP, with the permissions of every kind of token."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
from urllib.parse import quote

import pytest
import requests

from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S


class Client:
    def __init__(self, url, token=""):
        self.url, self.headers = url.rstrip("/"), {"Authorization": f"Bearer {token}"} if token else {}

    def send(self, method, path, data=None, /, **params):
        query = "&".join(f"{name.rstrip('_')}={quote(str(value), safe='')}" for name, value in params.items())
        url = f"{self.url}{path}?{query}" if query else self.url + path
        return requests.request(method, url, data=data, headers=self.headers, timeout=DEADLINE_S)

    def ok(self, method, path, data=None, /, **params):
        answer = self.send(method, path, data, **params)
        assert answer.ok, answer.text
        return answer

    def error(self, method, path, data=None, **params):
        return self.send(method, path, data, **params).headers.get("X-DFS-Error")

    def put(self, path, data, **params):
        self.ok("PUT", f"/fs{path}", data, parents="true", **params)

    def read(self, path):
        return self.ok("GET", f"/fs{path}").content

    def names(self, path):
        return [one["name"] for one in self.ok("GET", f"/fs{path}").json()["entries"]]

    def stat(self, path):
        parent, _, name = path.rpartition("/")
        return next(one for one in self.ok("GET", f"/fs{parent}").json()["entries"] if one["name"] == name)

    def chmod(self, path, mode, **params):
        self.ok("POST", f"/fs{path}", op="setattr", mode=mode, **params)

    def remove(self, path):
        self.ok("DELETE", f"/fs{path}", recursive="true")

    def take(self, path, name):
        return self.ok("POST", f"/snapshots{path}", name=name).json()["snapshot"]

    def versions(self, path, op="versions"):
        return self.ok("GET", f"/history{path}", op=op).json()["versions"]

    def diff(self, path, **params):
        found = self.ok("GET", f"/history{path}", op="diff", **params).json()["differences"]
        return sorted((one["change"], one["path"]) for one in found)

    def restore(self, path, op="restore", **params):
        first = last = self.ok("POST", f"/history{path}", op=op, **params).json()
        while last["after"]:
            last = self.ok("POST", f"/history{path}", op=op, after=last["after"], **params).json()
        return first

    def with_token(self, **params):
        return Client(self.url, self.ok("POST", "/cluster/tokens", **params).json()["token"])


@pytest.fixture
def admin(make_cluster):
    return Client(make_cluster(1).url).with_token(rights="admin")


def named(names):
    return [name for name in names if not name.startswith("auto-")]


@pytest.mark.smoke
def test_a_snapshot_keeps_its_files(admin):
    large = os.urandom(3 << 20)
    admin.put("/team/docs/large", large)
    admin.put("/team/docs/small", b"one")
    assert admin.take("/team", "first")["retains"] == "/"
    admin.put("/team/docs/small", b"two")
    admin.ok("DELETE", "/fs/team/docs/large")
    admin.put("/team/new", b"new")
    assert admin.names("/team") == ["docs", "new"]
    assert named(admin.names("/team/docs/.snapshots")) == ["first"]
    assert admin.names("/team/.snapshots/first") == ["docs"]
    assert admin.read("/team/.snapshots/first/docs/small") == b"one"
    assert admin.read("/team/docs/.snapshots/first/large") == large
    with tarfile.open(
        fileobj=io.BytesIO(admin.ok("GET", "/fs/team/.snapshots/first/docs", archive="tar").content)
    ) as tar:
        assert sorted(one.size for one in tar if one.isfile()) == [3, len(large)]
    assert admin.diff("/team", from_="first") == [
        ("added", "new"), ("modified", ""), ("modified", "docs"), ("modified", "docs/small"), ("removed", "docs/large"),
    ]  # fmt: skip
    assert [(one["snapshot"], admin.read(one["attr"]["path"])) for one in admin.versions("/team/docs/small")] == [
        (None, b"two"), ("first", b"one"),
    ]  # fmt: skip
    assert [one["path"] for one in admin.versions("/", "deleted")] == ["/team/docs/large"]
    assert [one["path"] for one in admin.versions("/team", "deleted")] == ["/team/docs/large"]
    assert admin.restore("/team/docs/large")["restored"] == 1
    admin.ok("DELETE", "/snapshots/team", name="first")
    assert admin.read("/team/docs/large") == large
    assert admin.error("GET", "/fs/team/.snapshots/first") == "ENOENT"
    assert admin.ok("GET", "/cluster/fsck").json()["problems"] == []


def test_nothing_in_a_snapshot_can_change(admin):
    admin.put("/d/f", b"old")
    admin.take("/d", "s")
    inside = "/fs/d/.snapshots/s"
    assert {
        admin.error("PUT", f"{inside}/f", b"x"), admin.error("PUT", f"{inside}/new/g", b"x", parents="true"),
        admin.error("POST", f"{inside}/f", b"x", op="append"), admin.error("DELETE", f"{inside}/f"),
        admin.error("POST", f"{inside}/f", op="setattr", mode="600"), admin.error("DELETE", inside, recursive="true"),
        admin.error("POST", f"{inside}/f", op="rename", to="/g"),
        admin.error("POST", f"{inside}/f", op="link", to="/g"),
        admin.error("POST", "/fs/d/f", op="rename", to="/d/.snapshots/s/f"),
        admin.error("POST", "/fs/d/.snapshots", op="rename", to="/g"),
        admin.error("DELETE", "/fs/d/.snapshots", recursive="true"),
    } == {"EROFS"}  # fmt: skip
    admin.ok("POST", f"{inside}/f", op="copy", to="/d/copy")
    assert admin.read("/d/copy") == admin.read("/d/.snapshots/s/f") == b"old"


def test_a_new_directory_may_have_an_entry_named_snapshots(admin):
    admin.take("/", "before")
    admin.put("/repo/.snapshots/test", b"stored")
    admin.take("/repo", "after")
    assert admin.names("/repo/.snapshots") == ["test"]
    admin.remove("/repo")
    admin.restore("/repo", snapshot="after")
    assert admin.read("/repo/.snapshots/test") == b"stored"
    admin.take("/", "both")
    admin.remove("/repo/.snapshots")
    assert "both" in admin.names("/repo/.snapshots")
    admin.restore("/repo", snapshot="both")
    assert admin.names("/repo/.snapshots") == ["test"]


def test_a_copied_tree_may_bring_an_entry_named_snapshots(make_cluster, tmp_path):
    client = Client(make_cluster(1).url)
    client.put("/repo/f", b"f")
    client.take("/repo", "s")
    (tmp_path / "source/.snapshots").mkdir(parents=True)
    (tmp_path / "source/.snapshots/test").write_bytes(b"stored")
    command = [sys.executable, ROOT / "dfs.py", "sync", "--url", client.url, tmp_path / "source", "dfs:/repo"]
    subprocess.run(command, check=True, timeout=DEADLINE_S)
    assert client.names("/repo") == [".snapshots", "f"]
    assert client.read("/repo/.snapshots/test") == b"stored"


@pytest.mark.parametrize("name", ["", ".", "..", "a/b", "a@1", " a", "a\n", "x" * 201, "auto-20270101-000000"])
def test_bad_names_are_refused(cluster, name):
    assert Client(cluster.url).error("POST", "/snapshots/", name=name) == "EINVAL"


def test_a_restore_overwrites_only_by_force(admin):
    admin.put("/private/sub/f", b"old", mode="640", uid=7, gid=8, mtime="1000")
    admin.put("/private/sub/g", b"g")
    admin.chmod("/private", "700", uid=7)
    taken_s = admin.take("/", "s")["created_ns"] // 10**9 + 1
    admin.put("/private/sub/f", b"newer")
    admin.ok("DELETE", "/fs/private/sub/g")
    assert admin.error("POST", "/history/private/sub/f", op="restore", snapshot="s") == "EEXIST"
    assert admin.restore("/private", snapshot="s")["kept"] == 1
    assert (admin.read("/private/sub/f"), admin.read("/private/sub/g")) == (b"newer", b"g")
    admin.restore("/private", at=taken_s, to="/elsewhere/before")
    admin.restore("/private/sub/f", snapshot="s", force="true")
    assert admin.read("/private/sub/f") == admin.read("/elsewhere/before/sub/f") == b"old"
    assert admin.error("POST", "/history/private", op="restore", at=5) == "ENOENT"
    admin.remove("/private")
    admin.restore("/private/sub/f", snapshot="s")
    file, parent = admin.stat("/private/sub/f"), admin.stat("/private")
    assert (file["mode"], file["uid"], file["gid"], file["mtime_ns"]) == ("0640", 7, 8, 10**12)
    assert (parent["mode"], parent["uid"]) == ("0700", 7)


def test_a_rollback_can_be_undone_and_outlives_the_directory(admin):
    admin.put("/team/f", b"one")
    admin.take("/team", "s")
    admin.put("/team/f", b"two")
    admin.put("/team/later/g", b"g")
    saved = admin.restore("/team", "rollback", snapshot="s")["saved_as"]
    assert (admin.names("/team"), admin.read("/team/f")) == (["f"], b"one")
    admin.remove("/team")
    admin.restore("/team", "rollback", snapshot=saved)
    assert (admin.read("/team/f"), admin.read("/team/later/g")) == (b"two", b"g")
    listed = admin.ok("GET", "/snapshots/team").json()["snapshots"]
    assert [(one["name"], one["path"]) for one in listed if one["kind"] == "named"] == [
        ("s", "/team"),
        (saved, "/team"),
    ]
    admin.ok("DELETE", "/snapshots/team", name="s")


def test_a_purge_removes_a_file_under_all_its_names_and_frees_its_blocks(admin):
    admin.put("/d/secret", os.urandom(1 << 20))
    admin.take("/d", "one")
    admin.ok("POST", "/fs/d/secret", op="rename", to="/d/renamed")
    admin.take("/d", "two")
    admin.put("/d/renamed", b"")
    assert admin.ok("DELETE", "/history/d/secret").json() == {"files": 1, "done": True}
    assert admin.names("/d/.snapshots/one") == admin.names("/d/.snapshots/two") == []
    assert admin.names("/d") == ["renamed"]
    wait_until(lambda: admin.ok("GET", "/cluster/fsck").json()["blocks"] == 0, "no block is in use")


def test_a_snapshot_does_not_hold_a_tree_that_was_just_deleted(make_cluster):
    client = Client(make_cluster(1, DFS_AUTO_SNAPSHOTS="false").url)
    client.put("/d/sub/f", os.urandom(1 << 20))
    client.remove("/d")
    client.take("/", "s")
    wait_until(lambda: client.ok("GET", "/cluster/fsck").json()["blocks"] == 0, "no block is in use")


def test_fsck_names_an_old_version_that_is_lost(make_cluster):
    cluster = make_cluster(1, DFS_AUTO_SNAPSHOTS="false")
    client = Client(cluster.url)
    client.put("/d/f", os.urandom(1 << 20))
    client.take("/d", "s")
    client.put("/d/f", b"")
    cluster.datanodes[0].kill()

    def lost():
        return [one["path"] for one in client.ok("GET", "/cluster/fsck").json()["problems"] if one["kind"] == "lost"]

    wait_until(lost, "the datanode is missed")
    wait_until(lambda: lost() == ["/d/f (in snapshot s)"], "the replaced inode is freed")


def test_fsck_names_a_deleted_file_that_is_lost_until_it_is_purged(make_cluster):
    cluster = make_cluster(1)
    client = Client(cluster.url)
    client.put("/d/f", os.urandom(1 << 20))
    client.remove("/d/f")
    label = client.versions("/d/f")[0]["snapshot"]
    cluster.datanodes[0].kill()

    def lost():
        return [one["path"] for one in client.ok("GET", "/cluster/fsck").json()["problems"] if one["kind"] == "lost"]

    wait_until(lambda: lost() == [f"/d/f (in version {label})"], "the datanode is missed")
    client.ok("DELETE", "/history/d/f")
    wait_until(lambda: not lost(), "the version is freed")


def test_only_an_admin_destroys_history(admin):
    admin.put("/team/f", b"data")
    writer, reader = admin.with_token(rights="rw"), admin.with_token(rights="ro")
    writer.take("/team", "s")
    assert reader.error("POST", "/snapshots/team", name="t") == "EACCES"
    assert reader.error("POST", "/history/team", op="restore", to="/x") == "EACCES"
    assert writer.error("DELETE", "/snapshots/team", name="s") == writer.error("DELETE", "/history/team") == "EACCES"
    writer.remove("/team")
    assert reader.read("/.snapshots/s/team/f") == b"data"


def test_a_scoped_token_sees_only_the_history_of_its_directory(admin):
    admin.put("/mine/f", b"mine")
    admin.put("/other/moved/secret", b"secret")
    admin.take("/", "s")
    admin.take("/other", "theirs")
    admin.ok("DELETE", "/fs/other/moved/secret")
    admin.ok("POST", "/fs/other/moved", op="rename", to="/mine/moved")
    admin.ok("DELETE", "/fs/mine/f")
    scoped = admin.with_token(rights="rw", path="/mine")
    assert scoped.read("/mine/.snapshots/s/f") == b"mine"
    assert scoped.names("/mine/moved/.snapshots") == []
    for path in (
        "/.snapshots",
        "/.snapshots/s/mine/f",
        "/other/.snapshots/s",
        "/mine/.snapshots/s/%2E%2E/%2E%2E/%2E%2E/other",
    ):
        assert scoped.error("GET", f"/fs{path}") == "EACCES"
    for path in ("/", "/other", "/other/missing"):
        assert (
            scoped.error("GET", f"/history{path}", op="deleted") == scoped.error("GET", f"/snapshots{path}") == "EACCES"
        )
    assert named(one["name"] for one in scoped.ok("GET", "/snapshots/mine").json()["snapshots"]) == ["s"]
    assert [one["path"] for one in scoped.versions("/mine", "deleted")] == ["/mine/f"]
    assert scoped.diff("/mine", from_="s") == [("added", "moved"), ("modified", ""), ("removed", "f")]
    assert scoped.error("POST", "/history/mine/f", op="restore", to="/other/f") == "EACCES"
    assert scoped.error("POST", "/history/mine/moved/secret", op="restore") == "ENOENT"
    scoped.restore("/mine", "rollback", snapshot="s")
    assert scoped.names("/mine") == ["f"]


def test_a_user_needs_the_old_and_the_live_permissions(admin):
    admin.put("/home/opened/sub/secret", b"secret")
    admin.put("/home/closed/f", b"f")
    admin.put("/home/own/theirs", b"theirs", mode="600")
    admin.put("/home/own/mine", b"mine", mode="4750", uid=7, gid=7)
    admin.put("/home/own/setuid", b"program", mode="4755")
    admin.chmod("/home/opened", "700")
    admin.chmod("/home/own", "755", uid=7, gid=7)
    admin.take("/", "s")
    for path in ("opened/sub/secret", "own/theirs", "own/mine", "own/setuid"):
        admin.ok("DELETE", f"/fs/home/{path}")
    admin.chmod("/home/opened", "755")
    admin.chmod("/home/closed", "711")
    user = admin.with_token(rights="rw", uid=7, gid=7)
    assert user.names("/home/opened/sub/.snapshots") == []
    assert user.error("GET", "/fs/home/opened/.snapshots/s/sub/secret") == "EACCES"
    assert user.error("GET", "/fs/home/closed/.snapshots/s") == "EACCES"
    assert user.error("GET", "/history/home/opened/sub/secret") == "ENOENT"
    assert not [one for one in user.diff("/home", from_="s") if "secret" in one[1]]
    assert [one["attr"]["size"] for one in user.versions("/home", "deleted")] == [4, 7, 6]
    assert user.error("POST", "/history/home/own/theirs", op="restore") == "EACCES"
    assert user.error("POST", "/snapshots/home", name="t") == "EPERM"
    user.restore("/home/own/mine")
    user.restore("/home/own/setuid")
    assert [(one["mode"], one["uid"]) for one in map(user.stat, ("/home/own/mine", "/home/own/setuid"))] == [
        ("4750", 7), ("0755", 7),
    ]  # fmt: skip
