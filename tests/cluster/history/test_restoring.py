"""Restores and rollbacks that meet quotas, project borders, immutable files, exports, watches and permissions."""

from __future__ import annotations

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.history.test_history_api import Client

IMMUTABLE = "trusted.dfs.immutable"


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url) as made:
        yield made
        assert [problem for problem in made.fsck().problems if problem.kind == "metadata"] == []


@pytest.fixture
def api(cluster, dfs):
    return Client(cluster.url)


def contents(api, directory):
    return {name: api.read(f"{directory}/{name}") for name in api.names(directory)}


def replace_file(api, path, data):
    """Give a name a new inode, as an editor does."""
    api.remove(path)
    api.put(path, data)


def test_a_rollback_to_a_state_that_fits_the_quota_succeeds(dfs, api):
    dfs.set_quota("/fits", 100, parents=True)
    before = {"a": b"a" * 30, "b": b"b" * 30, "m": b"m" * 30, "y": b"y"}
    for name, data in before.items():
        api.put(f"/fits/{name}", data)
    api.take("/fits", "s")
    api.remove("/fits/a")
    api.remove("/fits/b")
    dfs.truncate("/fits/m", 0)
    api.ok("POST", "/fs/fits/y", bytes(40), op="append")
    api.put("/fits/z/encrypted", bytes(55))
    dfs.rollback("/fits", "s")
    assert contents(api, "/fits") == before
    dfs.set_quota("/fits", 70)
    api.remove("/fits/a")
    assert api.error("POST", "/history/fits", op="rollback", snapshot="s") == "EDQUOT"
    assert api.names("/fits") == ["b", "m", "y"]


@pytest.mark.parametrize("params", [{"op": "rollback"}, {"force": "true"}], ids=["rollback", "force"])
def test_replacing_files_needs_room_for_only_one_more(dfs, api, params):
    top = f"/tight-{next(iter(params))}"
    dfs.set_quota(top, 100, parents=True)
    before = {name: name.encode() * 20 for name in "abcd"}
    for name, data in before.items():
        api.put(f"{top}/{name}", data)
    api.take(top, "s")
    for name in before:
        replace_file(api, f"{top}/{name}", bytes(20))
    api.restore(top, snapshot="s", **params)
    assert contents(api, top) == before
    assert api.restore(top, snapshot="s", **params)["restored"] == 0


def test_hard_links_across_a_border_become_copies(dfs, api):
    api.put("/linked/a", b"old")
    dfs.mkdir("/linked/p")
    for name in "xy":
        api.ok("POST", "/fs/linked/a", op="link", to=f"/linked/p/{name}")
    api.take("/linked", "s")
    dfs.create_project("/linked/p")
    for name in "xy":
        api.remove(f"/linked/p/{name}")
    for op in ("restore", "rollback"):
        api.restore("/linked", op, snapshot="s")
        assert contents(api, "/linked/p") == {"x": b"old", "y": b"old"}
        assert dfs.stat("/linked/p/x").ino == dfs.stat("/linked/p/y").ino != dfs.stat("/linked/a").ino


def test_immutable_files_stop_a_tenants_rollback_only_if_they_differ(make_cluster):
    cluster = make_cluster(1)
    admin = Client(cluster.url).with_token(rights="admin")
    api = admin.with_token(rights="rw")
    dfs = HttpNameNode(cluster.url, token=api.headers["Authorization"].removeprefix("Bearer "))
    for name in ("flagged", "later", "z"):
        api.put(f"/frozen/{name}", b"old")
    dfs.setxattr("/frozen/flagged", IMMUTABLE, b"")
    api.take("/frozen", "s")
    admin.ok("POST", "/fs/frozen/flagged", op="removexattr", name=IMMUTABLE)
    api.remove("/frozen/flagged")
    dfs.setxattr("/frozen/later", IMMUTABLE, b"")
    for _ in range(2):  # as after an interruption
        api.put("/frozen/z", b"new")
        dfs.rollback("/frozen", "s")
        assert contents(api, "/frozen") == dict.fromkeys(("flagged", "later", "z"), b"old")
        assert dfs.listxattr("/frozen/flagged") == dfs.listxattr("/frozen/later") == [IMMUTABLE]
    api.put("/frozen/z", b"new")
    dfs.setxattr("/frozen/z", IMMUTABLE, b"")
    assert api.error("POST", "/history/frozen", op="rollback", snapshot="s") == "EPERM"
    assert api.read("/frozen/z") == b"new"
    with dfs, pytest.raises(PermissionError, match="/frozen/z") as failure:
        dfs.rollback("/frozen", "s")
    first = admin.restore("/frozen", "rollback", snapshot="s")["saved_as"]
    assert first in str(failure.value)
    assert admin.restore("/frozen", "rollback", snapshot="s")["saved_as"] != first


def test_an_admins_rollback_clears_later_immutable_flags(dfs, api):
    before = dict.fromkeys(("appended", "replaced", "same", "was-a-file"), b"old")
    for name, data in before.items():
        api.put(f"/ransom/{name}", data)
    api.take("/ransom", "s")
    api.ok("POST", "/fs/ransom/appended", b"more", op="append")
    api.remove("/ransom/was-a-file")
    added = ["replaced", "note", "was-a-file/note", *(f"new/deep/{number}" for number in range(150))]
    for name in added:
        api.put(f"/ransom/{name}", b"new")
    api.ok("POST", "/fs/ransom/note", op="link", to="/outside-note")
    for name in (*added, "appended", "same"):
        dfs.setxattr(f"/ransom/{name}", IMMUTABLE, b"")
    assert "'note' in it is immutable" in api.send("DELETE", "/fs/ransom/was-a-file", recursive="true").text
    dfs.rollback("/ransom", "s")
    assert contents(api, "/ransom") == before
    assert dfs.diff_snapshots("/ransom", "s") == []
    assert dfs.listxattr("/outside-note") == [IMMUTABLE]


def test_the_diff_is_empty_after_a_rollback_and_shows_later_changes(dfs, api):
    for name in ("appended", "replaced", "renamed/file", "gone/deep/file", *(f"gone/{n}" for n in range(60))):
        api.put(f"/back/{name}", b"old")
    api.ok("POST", "/fs/back/gone/0", op="link", to="/back/link")
    api.take("/back", "s")
    api.ok("POST", "/fs/back/appended", b"more", op="append")
    replace_file(api, "/back/replaced", b"new")
    dfs.rename("/back/renamed", "/back/other")
    dfs.rm("/back/gone", recursive=True)
    dfs.rollback("/back", "s")
    assert dfs.diff_snapshots("/back", "s") == []
    for path in ("/back/replaced", "/back/gone/deep/file"):  # only the content differs
        old = dfs.stat(path)
        dfs.truncate(path, 0)
        api.ok("POST", f"/fs{path}", b"new", op="append")
        dfs.utime(path, ns=(old.atime_ns, old.mtime_ns))
    found = [(one.change, one.path) for one in dfs.diff_snapshots("/back", "s")]
    assert found == [("removed", "gone"), ("added", "gone"), ("modified", "replaced")]
    dfs.rm("/back", recursive=True)
    dfs.rollback("/back", "s")
    assert dfs.diff_snapshots("/back", "s") == []


def test_a_rollback_keeps_an_export_in_a_new_directory(cluster, dfs, api):
    api.put("/shared/hosts", b"a file")
    api.take("/shared", "with-file")
    api.remove("/shared/hosts")
    api.take("/shared", "empty")
    api.put("/shared/hosts/notes", b"new")
    exporter = Exporter(cluster, "/shared/hosts/office/laptop:rw")
    exporter.start()
    try:
        api.put("/shared/hosts/office/laptop/f", b"exported")
        dfs.rollback("/shared", "empty")
        assert api.names("/shared/hosts") == ["office"]
        assert api.error("POST", "/history/shared", op="rollback", snapshot="with-file") == "EPERM"
        assert api.read("/shared/hosts/office/laptop/f") == b"exported"
    finally:
        exporter.stop()


def test_a_watch_reports_a_rollback(dfs, api):
    for name in ("changed", "gone/deep/f", "replaced"):
        api.put(f"/watched/{name}", b"old")
    api.take("/watched", "s")
    api.ok("POST", "/fs/watched/changed", b"more", op="append")
    api.remove("/watched/gone")
    replace_file(api, "/watched/replaced", b"new")
    api.put("/watched/later/g", b"new")
    seen = []
    with dfs.watch("/watched") as events:
        dfs.rollback("/watched", "s")
        api.put("/watched/end", b"")
        while (event := next(events)).path != "/watched/end":
            seen.append((event.kind, event.path.removeprefix("/watched/")))
    assert {("changed", "changed"), ("deleted", "later"), ("created", "replaced")} <= set(seen)
    assert [one for one in seen if one[1].startswith("gone")][:3] == [
        ("created", "gone"), ("created", "gone/deep"), ("created", "gone/deep/f"),
    ]  # fmt: skip


def test_a_restore_reveals_nothing_that_its_token_cannot_read(make_cluster):
    admin = Client(make_cluster(1).url).with_token(rights="admin")
    admin.put("/home/own/drop/old", b"")
    admin.put("/home/own/theirs/public", b"public")
    admin.ok("POST", "/fs/home/own/theirs", b"private", op="setxattr", name="user.note")
    admin.chmod("/home/own/theirs", "711")
    admin.chmod("/home/own", "755", uid=7, gid=7)
    admin.take("/", "s")
    admin.remove("/home/own/theirs")
    admin.put("/home/own/drop/a-secret-name", b"")
    admin.chmod("/home/own/drop", "711")
    user, scoped = admin.with_token(rights="rw", uid=7, gid=7), admin.with_token(rights="rw", path="/home/own/drop")
    user.restore("/home/own/theirs/public", snapshot="s")
    xattrs = user.ok("GET", "/fs/home/own/theirs", op="xattrs").json()["xattrs"]
    refusal = user.send("POST", "/history/home/own", op="rollback", snapshot="s")
    assert (xattrs, refusal.headers["X-DFS-Error"], "secret" in refusal.text) == ({}, "EACCES", False)
    for to in ("/home/own", "/home/own/new", "/home/new/deep"):
        assert scoped.error("POST", "/history/home/own/drop", op="restore", snapshot="s", to=to) == "EACCES"


def quotas(dfs, top):
    return {one.path.removeprefix(f"{top}/"): one.max_bytes for one in dfs.projects(top)}


MOVES = {
    "later-name": ["m/p m/q"],
    "earlier-name": ["m/p a"],
    "parent": ["m n"],
    "swapped": ["m/p t", "m/r m/p", "t m/r"],
    "own-parent": ["m/p t", "m n", "t m"],
    "below-own-name": ["m/p t", "other m/p", "t m/p/inner"],
}


@pytest.mark.parametrize("case", MOVES)
def test_a_rollback_moves_renamed_projects_back(dfs, api, case):
    top = f"/moved-{case}"
    dfs.makedirs(f"{top}/other")
    ids = [dfs.set_quota(f"{top}/m/{name}", size, parents=True).id for name, size in (("p", 100), ("r", 200))]
    api.put(f"{top}/m/p/file", b"old")
    api.take(f"{top}/m/p", "own")
    api.take(top, "s")
    replace_file(api, f"{top}/m/p/file", b"new")
    for move in MOVES[case]:
        dfs.rename(*(f"{top}/{path}" for path in move.split()))
    dfs.rollback(top, "s")
    assert quotas(dfs, top) == {"m/p": 100, "m/r": 200}
    assert [one.id for one in dfs.projects(top)] == ids
    assert [api.names(f"{top}{path}") for path in ("", "/m", "/m/r")] == [["m", "other"], ["p", "r"], []]
    assert contents(api, f"{top}/m/p") == contents(api, f"{top}/m/p/.snapshots/own") == {"file": b"old"}


def test_a_rollback_names_the_project_that_it_cannot_remove(dfs, api):
    dfs.mkdir("/newer")
    api.take("/newer", "s")
    dfs.set_quota("/newer/a/p", 100, parents=True)
    api.take("/newer/a/p", "own")
    with pytest.raises(PermissionError, match="the project /newer/a/p, which has snapshots"):
        dfs.rollback("/newer", "s")


@pytest.mark.parametrize("case", ["undelete", "rollback", "one-file"])
def test_a_deleted_project_comes_back_with_its_quota(dfs, api, case):
    top = f"/revived-{case}"
    dfs.set_quota(f"{top}/p", 100, parents=True)
    before = {name: name.encode() * 30 for name in "ab"}
    for name, data in before.items():
        api.put(f"{top}/p/{name}", data)
    dfs.set_quota(f"{top}/p", 50)  # less than it holds
    api.take(top, "s")
    count = len(dfs.projects())
    dfs.rm(f"{top}/p", recursive=True)
    wait_until(lambda: dfs.fsck().healthy and len(dfs.projects()) < count, "the project is gone")
    if case == "one-file":
        dfs.undelete(f"{top}/p/a")
        del before["b"]
    elif case == "undelete":
        dfs.undelete(f"{top}/p")
    else:
        dfs.rollback(top, "s")
    assert contents(api, f"{top}/p") == before
    assert api.error("PUT", f"/fs{top}/p/more", bytes(30)) == "EDQUOT"
    dfs.undelete(f"{top}/p", snapshot="s", to=f"{top}/copy")
    assert quotas(dfs, top) == {"p": 50}


def test_what_was_renamed_and_then_deleted_is_listed_under_its_last_name(dfs, api):
    for path in ("a/file", "f", "linked", "left/file"):
        api.put(f"/twice/{path}", b"data")
    api.ok("POST", "/fs/twice/linked", op="link", to="/twice/second")
    api.take("/twice", "first")
    dfs.rename("/twice/a", "/twice/b")
    dfs.rename("/twice/f", "/twice/g")
    dfs.rename("/twice/left", "/elsewhere")
    api.remove("/twice/linked")
    api.take("/twice", "second")
    for path in ("/twice/b", "/twice/g", "/twice/second", "/elsewhere"):
        dfs.rm(path, recursive=True)
    listed = [one.path.removeprefix("/twice/") for one in dfs.deleted("/twice").versions]
    assert listed == ["b", "g", "left", "linked", "second"]
