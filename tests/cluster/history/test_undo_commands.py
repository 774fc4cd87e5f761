"""`dfs history`, `undelete` and `snapshot`, and `.snapshots` paths in commands, Python and fsspec."""

from __future__ import annotations

import asyncio
import errno
import io
import os
import sys
import time
from datetime import UTC, datetime

import pytest

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.client.filesystem_spec import DfsFileSystem
from dfslib.client.path import DfsPath
from tests.cluster.clients.test_two_trees import dfs, ok, run

__all__ = ["dfs", "run"]

ODD = os.fsdecode(b"odd \xff&name")


@pytest.fixture(autouse=True)
def _team(dfs):
    """A directory /team with the snapshot v1, and no other history."""
    dfs.set_auto_snapshots(True)
    for snapshot in dfs.snapshots():
        dfs.delete_snapshot(snapshot.path, f"{snapshot.name}@{snapshot.id}")
    for path in ("/team/report", "/team/project/code", f"/team/project/{ODD}"):
        dfs.tee(path, b"first", parents=True)
    dfs.create_snapshot("/team", "v1")
    yield
    dfs.set_auto_snapshots(False)  # so that removing the directory leaves no versions
    for snapshot in dfs.snapshots("/team"):
        dfs.delete_snapshot(snapshot.path, f"{snapshot.name}@{snapshot.id}")


def test_history_lists_versions_that_can_be_read(run, dfs):
    dfs.write_bytes("/team/report", b"second one")
    versions = run("history", "--json", "/team/report").json["versions"]
    assert [(one["snapshot"] is None, one["info"]["size"]) for one in versions] == [(True, 10), (False, 5)]
    assert [ok(run("cat", one["source"])) for one in versions] == ["second one", "first"]
    assert "(live)" in ok(run("history", "/team/report")).splitlines()[1]
    assert run("history", "/team/never").status == 1


def test_undelete_restores_a_tree_with_its_attributes(run, dfs):
    dfs.chown("/team/project/code", 7, 8)
    dfs.ln("/team/project/code", "/team/project/link")
    before = dfs.stat("/team/project/code")
    dfs.create_snapshot("/team", "v2")
    dfs.rm("/team/project", recursive=True)
    assert ok(run("undelete", "--list", "/team")).splitlines()[1].endswith(" /team/project")
    assert "restored 4 entries" in ok(run("undelete", "/team/project"))
    after = dfs.stat("/team/project/link")
    assert (after.uid, after.gid, after.mtime_ns, after.nlink) == (7, 8, before.mtime_ns, 2)
    assert run("undelete", "--list", "--json", "/team").json == {"versions": [], "more": False}


def test_each_deleted_entry_comes_from_its_own_snapshot(run, dfs):
    dfs.rm(f"/team/project/{ODD}")
    dfs.write_bytes("/team/report", b"second")
    dfs.create_snapshot("/team", "v2")
    dfs.rm("/team/report")
    dfs.write_bytes("/team/project/code", b"edited")
    ok(run("undelete", "/team", "--to", "/found"))
    assert dfs.glob("found/**/*", recursive=True) == ["found/project", "found/report", f"found/project/{ODD}"]
    assert run("undelete", "--json", "/team").json["restored"] == 2
    contents = [dfs.cat(f"/team/{name}") for name in (f"project/{ODD}", "report", "project/code")]
    assert contents == [b"first", b"second", b"edited"]
    assert "nothing to restore" in ok(run("undelete", "/team"))


def test_undelete_overwrites_only_with_force(run, dfs):
    dfs.write_bytes("/team/report", b"second")
    result = run("undelete", "/team/report", "--snapshot", "v1")
    assert (result.status, "--force" in result.err) == (1, True)
    assert "kept 1 entry" in run("undelete", "/team", "--snapshot", "v1").err
    assert dfs.cat("/team/report") == b"second"
    ok(run("undelete", "/team/report", "--snapshot", "v1", "--force"))
    assert dfs.cat("/team/report") == b"first"


def test_undelete_explains_what_is_in_the_way_or_missing(run, dfs):
    result = run("undelete", "/team/report", "--snapshot", "v1", "--to", "/team/project", "--force")
    assert (result.status, "a directory is in the way" in result.err, "force" in result.err) == (1, True, False)
    assert ok(run("undelete", "/team/report", "--snapshot", "v1", "--to", "./old")).endswith(" to /old\n")
    dfs.rm("/team/project", recursive=True)
    assert "list its parent" in run("undelete", "--list", "/team/project").err


def test_undelete_at_a_time(run, dfs):
    moment = datetime.fromtimestamp(time.time(), UTC)
    dfs.write_bytes("/team/report", b"second")
    dfs.create_snapshot("/team", "v2")
    ok(run("undelete", "/team", "--at", moment.isoformat(), "--to", "/before"))
    dfs.undelete("/team/report", at=moment, to="/python")
    assert dfs.cat("/before/report") == dfs.cat("/python") == b"first"
    assert run("undelete", "/team", "--at", "2 days ago", "--to", "/early").status == 1
    assert run("undelete", "/team", "--at", "2020-01-01").status == 2
    assert not dfs.exists("/early")


def test_a_restore_and_a_rollback_of_many_steps(run, dfs, tmp_path):
    (tmp_path / "many").mkdir()
    for number in range(1500):
        (tmp_path / "many" / f"{ODD}{number}").touch()
    dfs.put(tmp_path / "many", "/team/many")
    dfs.create_snapshot("/team", "v2")
    dfs.rm("/team/many", recursive=True)
    assert dfs.undelete("/team/many").restored == len(dfs.ls("/team/many")) + 1 == 1501
    saved = run("snapshot", "rollback", "--json", "/team", "v1").json["saved_as"]
    assert [entry.name for entry in dfs.ls("/team")] == ["project", "report"]
    assert len(dfs.ls(f"/team/.snapshots/{saved}/many")) == 1500


def test_create_list_diff_and_remove(run, dfs):
    dfs.rename("/team/project", "/team/renamed")
    dfs.write_bytes("/team/report", b"second")
    made = run("snapshot", "create", "/team", "v2", "--ttl", "1d")
    assert (made.out, "retained for the whole tree" in made.err) == ("created /team/.snapshots/v2\n", True)
    assert run("snapshot", "create", "/team", "v2").status == 1
    lines = ["modified ./", "removed  project/", "added    renamed/", "modified report"]
    assert ok(run("snapshot", "diff", "/team", "v1", "v2")).splitlines() == lines
    assert run("snapshot", "diff", "--json", "/team", "v2").json == []
    listed = {one["name"]: one for one in run("snapshot", "ls", "--json", "/team").json}
    assert (listed["v1"]["expires_ns"], listed["v2"]["expires_ns"] > time.time_ns()) == (None, True)
    assert ok(run("--complete", "fish", "snapshot", "rm", "/team", "v")) == "v1\nv2\n"
    ok(run("snapshot", "rm", "/team", "v1"))
    assert "v1" not in ok(run("snapshot", "ls", "/team"))
    assert run("snapshot", "rm", "/team", "v1").status == 1


@pytest.mark.parametrize(
    "words",
    [
        "snapshot create /team",
        "snapshot create v2 /team",
        "snapshot create /team v2 --ttl 6M",
        "snapshot ls /team v1",
        "snapshot rm /team v1 --ttl 1d",
        "undelete -l -f /team",
    ],
)
def test_bad_usage(run, words):
    assert run(*words.split()).status == 2


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_purge_needs_confirmation(run, dfs, monkeypatch):
    for stdin, status in ((io.StringIO("y\n"), 2), (Terminal("n\n"), 1)):
        monkeypatch.setattr(sys, "stdin", stdin)
        assert run("snapshot", "purge", "/team/report").status == status
        assert dfs.exists("/team/.snapshots/v1/report")
    monkeypatch.setattr(sys, "stdin", Terminal("y\n"))
    assert "still exists" in run("snapshot", "purge", "/team/report").err
    assert run("snapshot", "purge", "--yes", "--json", "/team/project").json == {"files": 2}
    assert dfs.glob("team/.snapshots/v1/**/*", recursive=True) == ["team/.snapshots/v1/project"]
    assert dfs.cat("/team/report") == b"first"


def test_a_purge_of_a_mistyped_path_fails(run):
    result = run("snapshot", "purge", "--yes", "/team/Report")
    assert (result.status, "nothing was purged" in result.err) == (1, True)


def test_fsspec_refuses_a_url_instead_of_ignoring_it(cluster):
    with pytest.raises(TypeError, match="host, port"):
        DfsFileSystem(url=cluster.url)


def test_commands_read_snapshots(run, dfs, tmp_path):
    large = os.urandom(3 << 20)
    dfs.write_bytes("/team/project/large", large)
    dfs.truncate("/team/project/large", 64 << 20)
    dfs.create_snapshot("/team", "v2")
    dfs.rm("/team/project", recursive=True)
    old = "/team/.snapshots/v2/project"
    assert {"v1", "v2"} <= set(ok(run("ls", "/team/.snapshots")).split())
    assert ".snapshots" not in ok(run("ls", "-a", "/team"))
    assert ok(run("cat", "/team/.snapshots/v*/project/code")) == "firstfirst"
    assert ok(run("find", old, "-name", "code")) == f"{old}/code\n"
    for command in (f"check {old}", f"du {old}", f"tree {old}", f"stat {old}/code", f"get -r {old} got"):
        assert run(*command.split()).status == 0, command
    assert (tmp_path / "got/large").read_bytes()[: len(large)] == large
    assert (tmp_path / "got/large").stat().st_blocks * 512 < 4 << 20
    assert run("cp", "--json", f"{old}/large", "/team/large").json["files"] == 1
    assert dfs.stat("/team/large").allocated == len(large)  # blocks are shared, unlike those of an export
    ok(run("cp", "-a", old, "/team/project"))
    ok(run("diff", "--checksum", f"dfs:{old}", "dfs:/team/project"))
    ok(run("sync", "-a", "--delete", "dfs:/team/.snapshots/v1", "dfs:/team"))
    assert not dfs.exists("/team/large")
    for command in (f"rm {old}/code", f"touch {old}/new", f"mv {old}/code /team/moved"):
        assert run(*command.split()).status == 1
    assert not dfs.exists("/team/moved")


def test_python_and_fsspec_read_snapshots(dfs, cluster, tmp_path):
    dfs.write_bytes("/team/report", b"second")
    old = "/team/.snapshots/v1/report"
    assert DfsPath(dfs, old).read_bytes() == dict(dfs.read_many([old]))[old] == b"first"
    with pytest.raises(OSError, match="ead-only") as refused:
        dfs.write_bytes(old, b"x")
    assert refused.value.errno == errno.EROFS
    fs = DfsFileSystem("127.0.0.1", cluster.namenode.port, skip_instance_cache=True)
    assert len(fs.find("/team/.snapshots/v1")) == len(fs.find("/team")) == 3
    assert fs.glob("/team/.snapshots/v*/report") == [old]
    with fs.open(old) as file:
        assert file.read() == b"first"
    fs.copy(old, "/team/copy")
    fs.get("/team/.snapshots/v1", str(tmp_path / "got"), recursive=True)
    assert fs.cat("/team/copy") == (tmp_path / "got/report").read_bytes() == b"first"


def test_the_async_client(cluster):
    async def use():
        async with AsyncNameNode(cluster.url) as client:
            await client.rm("/team/report")
            assert (await client.create_snapshot("/team", "v2")).path == "/team"
            assert [one.path for one in await client.diff_snapshots("/team", "v1", "v2")] == ["", "report"]
            assert [one.path for one in (await client.deleted("/team")).versions] == ["/team/report"]
            assert (await client.undelete("/team/report")).restored == 1
            assert (await client.rollback("/team", "v2")).removed == 1
            assert await client.purge("/team/project") == 2

    asyncio.run(use())


def test_schedules_are_set_listed_and_removed(run, dfs):
    assert "stay until they expire" in ok(run("snapshot", "schedule", "--auto", "off"))
    ok(run("snapshot", "schedule", "/team", "--hourly", "24", "--monthly", "6"))
    state, _, row = ok(run("snapshot", "schedule")).splitlines()
    assert (state, row.split()[:3], row.split()[-1]) == ("automatic snapshots are off", ["24", "0", "6"], "/team")
    assert run("snapshot", "schedule", "--daily", "1").status == 2
    assert run("snapshot", "schedule", "/team", "--auto", "on").status == 2
    dfs.set_auto_snapshots(True)
    assert run("snapshot", "schedule", "/team", "--remove", "--json").json == {"auto": True, "schedules": []}
