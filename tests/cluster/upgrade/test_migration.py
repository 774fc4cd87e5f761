"""The migration of an older folder: its backup, crashes and a full disk during it, and the refusal of a newer one."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from itertools import count
from pathlib import Path
from random import Random

import pytest

from dfslib.model import ROOT as ROOT_INODE
from dfslib.model import FileType
from dfslib.namenode.store.lmdb_file import reading
from dfslib.tree import content, records
from dfslib.version import FORMAT_VERSION
from tests.children import stands_still
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.fixtures.old_builds import OldSession, check_out_or_skip
from tests.fixtures.stored import RECIPES, unpacked
from tests.interleaving import chance

PAUSE = ROOT / "tests" / "fixtures" / "pause_in_migration.py"
AFTER = b"the first write after the migration"


def lose_namenode_after_a_write(cluster):
    """Kill the cluster right after one acknowledged write, and start it without the namenode's folder."""
    with cluster.client() as dfs:
        dfs.tee("/after", AFTER)
    cluster.kill()
    shutil.rmtree(cluster.namenode.env["DFS_DB_PATH"])
    cluster.start()
    assert cluster.status()["metadata"]["restored_until"] is not None
    assert cluster.read("/after") == AFTER
    assert cluster.differences() == []


@pytest.mark.parametrize(
    "name",
    [pytest.param("format1", marks=pytest.mark.smoke), "level1", "level3", *(f"format{n}" for n in range(6, 11))],
)
def test_a_killed_and_upgraded_cluster_survives_the_loss_of_its_namenode(name, tmp_path):
    with unpacked(name, "killed", tmp_path) as cluster:
        for server in cluster.servers:
            server.start()
        wait_until(cluster.status, "the namenode answers")
        lose_namenode_after_a_write(cluster)  # the client waits for the migration
        cluster.wait_healthy()


@pytest.mark.parametrize("name", ["format1", "format6", "format7"])
def test_a_file_that_an_older_build_fragmented_is_defragmented(name, tmp_path):
    build = check_out_or_skip(RECIPES[name].last_run_by, tmp_path / "build")
    random = Random(1)
    expected = bytearray(random.randbytes(60_000))
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start(build)
        session = OldSession(build, cluster.url, cluster.token)
        ino = session("Create", ROOT_INODE, b"image", FileType.FILE.value, 0o644, 0, 0, open=True)
        session("Write", ino, [(0, bytes(expected))], sync=True)
        for first in range(0, 300, 100):
            pieces = [(offset, random.randbytes(50)) for offset in range(first, len(expected), 300)]
            session("Write", ino, pieces, sync=True)
            for offset, data in pieces:
                expected[offset : offset + len(data)] = data
        session("Close", ino)
        session.kill()
        cluster.stop()

        cluster.start()
        assert cluster.read("/image") == expected
        wait_until(lambda: f"bytes={len(expected)}" in cluster.namenode.log.read_text(), "the file is rewritten")
        assert cluster.read("/image") == expected
        assert cluster.differences() == []
        cluster.wait_healthy()
        cluster.stop()
    with reading(tmp_path / "namenode1", with_log=True) as txn:
        assert len(content.read_extents(txn, ino)) == 1


def logged_backups(cluster):
    logs = "".join(namenode.log.read_text() for namenode in cluster.namenodes)
    return [Path(path) for path in re.findall(r"metadata backup .* path=(\S+)", logs)]


@pytest.mark.parametrize("name", ["format1", "level4", "format6", "format6-raft", "format8", "format10-raft"])
def test_a_restorable_backup_is_written_beside_the_store_once(name, tmp_path):
    with unpacked(name, "killed", tmp_path) as cluster:
        cluster.start()
        cluster.stop()
        cluster.start()
        (backup,) = logged_backups(cluster)
        assert backup.with_name("data.mdb").exists()

    (tmp_path / "again").mkdir()
    with unpacked(name, "killed", tmp_path / "again", single=True) as cluster:
        cluster.restore(backup)
        assert cluster.differences() == []
        cluster.wait_healthy()


def start_and_pause(cluster, step):
    """Start the cluster, and return the namenode that has paused at this step of its migration."""
    marker = cluster.folder / "paused-at"
    for namenode in cluster.namenodes:
        namenode.command_prefix = [sys.executable, str(PAUSE), str(step), str(marker)]
    for server in cluster.servers:
        server.start()
        server.command_prefix = []
    wait_until(lambda: marker.is_symlink() and any(stands_still(one.pid) for one in cluster.namenodes), "it pauses")
    print(f"step {step}: {marker.readlink()}")
    return next(namenode for namenode in cluster.namenodes if stands_still(namenode.pid))


SHARES = 6
"""A step takes up to 30 s, mostly waiting, so the longest tests divide their steps into this many shares."""


def every_step(name, tmp_path, first=0, stride=1):
    """Yield a fresh cluster with each step number, up to the step at which the first datanode has joined."""
    for step in count(first, stride):
        folder = tmp_path / str(step)
        folder.mkdir()
        with unpacked(name, "killed", folder) as cluster:
            yield cluster, step
            if str((folder / "paused-at").readlink()).startswith("datanode joined"):
                assert step > 4, "the migration has no steps"
                return
        shutil.rmtree(folder)


@pytest.mark.parametrize("name", ["format1", "format10"])
@pytest.mark.parametrize("share", range(SHARES))
def test_a_crash_at_any_step_loses_nothing(name, share, tmp_path):
    with contextlib.closing(every_step(name, tmp_path, share, SHARES)) as steps:
        for cluster, step in steps:
            start_and_pause(cluster, step)
            cluster.kill()
            cluster.start()
            assert cluster.status()["metadata"]["restored_until"] is None
            assert logged_backups(cluster)[-1].exists()
            lose_namenode_after_a_write(cluster)


def check_round_trip(cluster, previous):
    """The previous build serves everything and takes a write, which survives a kill and the next upgrade."""
    cluster.start(previous)
    assert cluster.status()["metadata"]["restored_until"] is None
    assert cluster.differences() == []
    with cluster.client() as dfs:
        dfs.tee("/meanwhile", b"by the previous build")
    cluster.kill()
    cluster.start()
    assert cluster.status()["metadata"]["restored_until"] is None
    assert cluster.differences() == []
    assert cluster.read("/meanwhile") == b"by the previous build"
    assert not list(cluster.folder.glob("namenode*/damaged-*"))


def stored_format(cluster):
    """The format that the cluster's last build finds. Release 0.2.0 does not read today's log."""
    with reading(cluster.folder / cluster.namenode.name, with_log=cluster.recipe.format >= 10) as txn:
        return records.get_format(txn)


@pytest.mark.parametrize(("name", "steps_min"), [("format6", 5), ("format10", 4)])
def test_an_earlier_release_opens_the_folder_until_the_migration_is_committed(name, steps_min, tmp_path):
    previous = check_out_or_skip(RECIPES[name].last_run_by, tmp_path / "previous")
    with contextlib.closing(every_step(name, tmp_path)) as steps:
        for cluster, step in steps:
            start_and_pause(cluster, step)
            cluster.kill()
            if stored_format(cluster) == FORMAT_VERSION:
                assert step >= steps_min
                break
            check_round_trip(cluster, previous)


@pytest.mark.parametrize(
    ("name", "ending"),
    [
        ("format6", "stop"),
        ("format7", "kill"),
        ("format6-raft", "stop"),
        ("format7-raft", "kill"),
        ("format8", "kill"),
        ("format8-raft", "stop"),
        ("format9", "stop"),
        ("format9-raft", "kill"),
        ("format10", "kill"),
        ("format10-raft", "stop"),
        pytest.param("format10-postgres", "stop", marks=pytest.mark.database),
        pytest.param("format8-redis", "kill", marks=pytest.mark.database),
        pytest.param("format6-redis", "stop", marks=pytest.mark.database),
        pytest.param("format7-postgres", "kill", marks=pytest.mark.database),
    ],
)
def test_a_namenode_that_waits_for_its_cluster_can_be_downgraded(name, ending, tmp_path):
    previous = check_out_or_skip(RECIPES[name].last_run_by, tmp_path / "previous")
    with unpacked(name, "killed", tmp_path) as cluster:
        cluster.namenode.start()
        awaited = " serving " if RECIPES[name].log == "raft" else "waiting for datanodes"
        wait_until(lambda: awaited in cluster.namenode.log.read_text(), "it has opened its folder")
        getattr(cluster, ending)()
        check_round_trip(cluster, previous)


def test_the_next_leader_finishes_the_migration_of_a_group(tmp_path):
    """Stored groups have fixed ports and cannot run in parallel, so the seed chooses one share of the steps."""
    with contextlib.closing(every_step("level1-raft", tmp_path, chance().randrange(SHARES), SHARES)) as steps:
        for cluster, step in steps:
            leader = start_and_pause(cluster, step)
            leader.kill()
            cluster.url = next(one.url for one in cluster.namenodes if one is not leader)
            cluster.wait_serving()
            leader.start()
            cluster.wait_all_ready()
            assert cluster.differences() == []
            assert not list(cluster.folder.glob("namenode*/damaged-*"))


@contextlib.contextmanager
def on_a_small_disk(cluster):
    """Move the namenode's folder to a file system of its own. Yields a file there that can take the free space."""
    disk = cluster.folder / "disk"
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=128m", "tmpfs", disk], capture_output=True).returncode:
        pytest.skip("mounting a small tmpfs needs root")
    try:
        cluster.namenode.env["DFS_DB_PATH"] = str(shutil.move(cluster.folder / cluster.namenode.name, disk))
        yield disk / "ballast"
    finally:
        cluster.kill()
        subprocess.run(["umount", "--lazy", disk], check=True)


def fill(ballast, leaving_bytes=0):
    space = os.statvfs(ballast.parent)
    with ballast.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize - leaving_bytes)


def test_a_migration_waits_for_free_space(tmp_path):
    with unpacked("format1", "killed", tmp_path) as cluster, on_a_small_disk(cluster) as ballast:
        start_and_pause(cluster, 0)
        fill(ballast, leaving_bytes=1 << 20)
        cluster.namenode.resume()
        wait_until(lambda: "MiB of free space" in cluster.status()["metadata"]["detail"], "status says what is needed")
        assert cluster.call("PUT", "/fs/refused", b"").status == 503
        assert logged_backups(cluster) == []

        ballast.unlink()
        cluster.wait_serving()
        assert cluster.differences() == []
        cluster.wait_healthy()


def test_a_disk_that_fills_at_any_step_loses_nothing(tmp_path):
    with contextlib.closing(every_step("format1", tmp_path)) as steps:
        for cluster, step in steps:
            with on_a_small_disk(cluster) as ballast:
                namenode = start_and_pause(cluster, step)
                fill(ballast)
                namenode.resume()
                wait_until(
                    lambda: not namenode.running() or re.search("(?i)space|full", namenode.log.read_text()),  # noqa: B023
                    "it meets the full disk",
                )
                ballast.unlink()
                cluster.start()  # only if it has ended
                assert cluster.status()["metadata"]["restored_until"] is None
                assert cluster.differences() == []
                with cluster.client() as dfs:
                    dfs.tee("/after", AFTER)


def contents(folder):
    """The bytes of each file that has any. LMDB rewrites its table of readers whenever a store is opened."""
    files = (path for path in folder.rglob("*") if path.is_file() and path.name != "lock.mdb")
    return {path: data for path in files if (data := path.read_bytes())}


@pytest.mark.parametrize(("name", "ending"), [("format6", "stop"), ("format6", "kill"), ("format6-raft", "stop")])
def test_the_folders_of_a_newer_format_are_refused_unchanged(name, ending, tmp_path):
    newer = tmp_path / "newer"
    shutil.copytree(ROOT / "dfslib", newer / "dfslib")
    for script in ("server.py", "name_node.py", "data_node.py"):
        shutil.copy(ROOT / script, newer)
    with (newer / "dfslib" / "version.py").open("a") as version:
        version.write("FORMAT_VERSION += 1\n")

    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start(newer)
        assert cluster.call("PUT", "/fs/after", AFTER).status == 201
        cluster.wait_all_ready()
        getattr(cluster, ending)()
        assert json.loads((tmp_path / "data1" / "identity.json").read_text())["format"] == FORMAT_VERSION + 1

        for server in cluster.servers:
            before = contents(tmp_path / server.name)
            server.log.write_bytes(b"")
            server.sources = ROOT
            server.start()
            assert server.process.wait(DEADLINE_S) == 1
            (line,) = [line for line in server.log.read_text().splitlines() if " INFO " not in line]
            assert re.search(rf"format {FORMAT_VERSION + 1}\b.* {FORMAT_VERSION}\b", line)
            assert contents(tmp_path / server.name) == before

        cluster.start(newer)
        assert cluster.differences() == []
        assert cluster.read("/after") == AFTER
