"""Disks that are full: 507, nothing half done, and back in the placement when space returns."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from dfslib.namenode.store.lmdb_file import reading
from dfslib.tree import records
from dfslib.tree.deferred import scan_deferred
from tests.cluster.harness.leave import leave
from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import AT_ONCE, Cluster, wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small file system")
MIB = 1 << 20


@pytest.fixture
def settings() -> dict[str, str]:
    """The namenode's, for a test to name others."""
    return {}


@pytest.fixture
def small_cluster(tmp_path: Path, request: pytest.FixtureRequest, settings: dict[str, str]) -> Iterator[Cluster]:
    """Three datanodes; those whose numbers the test names have a volume of 64 MiB."""
    cluster = Cluster(tmp_path, 3, DFS_GARBAGE_DELAY="0.1", **settings)
    mounted: list[str] = []
    try:
        for number, server in enumerate(cluster.datanodes):
            server.env["DFS_RESERVED_SPACE"] = "1MiB"
            if number in request.param:
                root = server.env["DFS_FS_ROOT"]
                Path(root).mkdir()
                subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", root], check=True)
                mounted.append(root)
        cluster.start()
        yield cluster
    finally:
        cluster.stop()
        for root in mounted:
            subprocess.run(["umount", root], check=True)


def nodes(cluster: Cluster) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = call(cluster.url, "GET", "/cluster").json()["nodes"]
    return found


@pytest.mark.parametrize("small_cluster", [(0, 1, 2)], indirect=True)
@pytest.mark.parametrize("settings", [{"DFS_AUTO_SNAPSHOTS": "false"}])
def test_all_disks_full(small_cluster: Cluster) -> None:
    cluster = small_cluster
    kept = os.urandom(10 * MIB)
    assert call(cluster.url, "PUT", "/fs/kept", kept).status == 201
    refused = call(cluster.url, "PUT", "/fs/kept", os.urandom(80 * MIB))
    assert (refused.status, refused.error) == (507, "ENOSPC")
    assert read_file(cluster.url, "/fs/kept").body == kept
    assert len(call(cluster.url, "GET", "/fs/").json()["entries"]) == 1

    written = 0
    while (answer := call(cluster.url, "PUT", f"/fs/fill{written}", os.urandom(MIB))).status == 201:
        written += 1
        assert written < 64
    assert (answer.status, answer.error) == (507, "ENOSPC")
    for number in range(written):
        assert call(cluster.url, "DELETE", f"/fs/fill{number}").status == 204
    wait_until(lambda: all(node["writable"] and node["free"] > 40 * MIB for node in nodes(cluster)), "space returned")
    assert call(cluster.url, "PUT", "/fs/again", os.urandom(MIB)).json()["replicas"] == 3
    assert read_file(cluster.url, "/fs/kept").body == kept


@pytest.mark.parametrize("small_cluster", [(1,)], indirect=True)
def test_one_full_disk_is_left_out(small_cluster: Cluster) -> None:
    cluster = small_cluster
    data = os.urandom(80 * MIB)
    answer = call(cluster.url, "PUT", "/fs/large", data)
    assert (answer.status, answer.json()["replicas"]) == (201, 2)
    assert read_file(cluster.url, "/fs/large").body == data
    assert call(cluster.url, "PUT", "/fs/small", b"x" * 1000).status == 201
    small = cluster.datanodes[1].url
    assert next(node for node in nodes(cluster) if node["url"].rstrip("/") == small)["state"] == "alive"


@pytest.mark.parametrize("settings", [AT_ONCE])  # a datanode that follows the log has it open for writing all the time
@pytest.mark.parametrize("small_cluster", [(1,)], indirect=True)
def test_a_disk_that_becomes_read_only_is_left_out(small_cluster: Cluster) -> None:
    cluster = small_cluster
    sick = cluster.datanodes[1]
    data = os.urandom(3 * MIB)
    assert call(cluster.url, "PUT", "/fs/before", data).json()["replicas"] == 3

    def remount(how: str) -> None:
        """The kernel refuses it while a file is being written, as copies of the metadata are now and then."""
        command = ["mount", "-o", f"remount,{how}", sick.env["DFS_FS_ROOT"]]
        wait_until(lambda: subprocess.run(command, check=False).returncode == 0, f"it is mounted {how}")

    def writable() -> bool:
        return bool(next(node for node in nodes(cluster) if node["url"].rstrip("/") == sick.url)["writable"])

    remount("ro")
    for number in range(5):
        assert call(cluster.url, "PUT", f"/fs/during-{number}", data).json()["replicas"] == 2
    wait_until(lambda: not writable(), "the placement avoids it")
    assert read_file(cluster.url, "/fs/before").body == data
    inode = call(cluster.url, "HEAD", "/fs/before").headers["x-dfs-inode"]
    assert call(sick.url, "GET", f"/files/{inode}/1/x", X_DFS_Pass=leave(sick)).body == data
    remount("rw")
    wait_until(writable, "it is back")
    wait_until(lambda: call(cluster.url, "GET", "/cluster/fsck").json()["healthy"], "it has what it missed")


@pytest.fixture
def full_namenode(tmp_path: Path) -> Iterator[Cluster]:
    """Two datanodes, and a namenode whose disk has 16 MiB. It is not started."""
    cluster = Cluster(tmp_path, 2, DFS_CHECKPOINT_EVERY="1")
    folder = database(cluster)
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", str(folder)], check=True)
    try:
        yield cluster
    finally:
        cluster.stop()
        subprocess.run(["umount", str(folder)], check=True)


def database(cluster: Cluster) -> Path:
    return Path(cluster.namenode.env["DFS_DB_PATH"])


def fill(cluster: Cluster) -> Path:
    filler = database(cluster) / "filler"
    with contextlib.suppress(OSError), filler.open("ab", buffering=0) as file:
        while file.write(bytes(4096)):
            pass
    return filler


def fill_for_a_start(cluster: Cluster) -> Path:
    """Fill the disk of a stopped namenode, including the space that its next start would free."""
    shutil.rmtree(database(cluster) / "copies", ignore_errors=True)
    for segment in database(cluster).glob("log/*.log"):
        os.truncate(segment, len(segment.read_bytes().rstrip(b"\0")) + 8)  # a record's checksum may end with zeros
    return fill(cluster)


def put_until_refused(cluster: Cluster) -> dict[str, bytes]:
    """What is stored all the same: the store has some pages left."""
    stored: dict[str, bytes] = {}
    for number in range(1000):
        path = f"/fs/{number}-{'x' * 200}"
        answer = call(cluster.url, "PUT", path, b"full")
        if answer.status not in (200, 201):
            assert (answer.status, answer.error) == (507, "ENOSPC")
            return stored
        stored[path] = b"full"
    raise AssertionError("the disk is not full")


def test_the_namenodes_disk_is_full(full_namenode: Cluster) -> None:
    """Writes are refused, nothing is taken for damage, and they go on when space returns, without a restart."""
    cluster = full_namenode
    cluster.start()
    kept = {f"/fs/before{number}": b"%d" % number for number in range(20)}
    for path, data in kept.items():
        assert call(cluster.url, "PUT", path, data).status == 201
    filler = fill(cluster)
    for _ in range(5):
        kept |= put_until_refused(cluster)
    assert {path: read_file(cluster.url, path).body for path in kept} == kept
    filler.unlink()
    assert call(cluster.url, "PUT", "/fs/after", b"after").status == 201
    log = cluster.namenode.log.read_text()
    assert "damaged" not in log
    assert "Traceback" not in log
    assert "metadata cannot be written" in log


def leave_free_pages(cluster: Cluster) -> None:
    """A store that was in use has some."""

    def has_deferred() -> bool:
        with reading(database(cluster), with_log=False) as txn:
            return any(scan_deferred(txn))

    assert call(cluster.url, "PUT", "/fs/moved", bytes(60_000)).status == 201
    wait_until(lambda: not has_deferred(), "the bytes are on the datanodes")


@pytest.mark.parametrize("upgraded", [False, True], ids=["as it was", "by another release before"])
def test_a_namenode_starts_on_a_full_disk(full_namenode: Cluster, upgraded: bool) -> None:
    """What it has is read, and it takes writes as soon as there is room."""
    cluster, folder = full_namenode, database(full_namenode)
    cluster.start()
    assert call(cluster.url, "PUT", "/fs/before", b"before").status == 201
    leave_free_pages(cluster)
    cluster.namenode.kill()
    if upgraded:  # the first release wrote nothing but the store
        shutil.rmtree(folder / "log")
        for name in ("store.json", "crash.txt"):
            (folder / name).unlink()
    filler = fill_for_a_start(cluster)
    cluster.namenode.start()
    cluster.wait_alive()
    assert read_file(cluster.url, "/fs/before").body == b"before"
    kept = put_until_refused(cluster)
    filler.unlink()
    assert call(cluster.url, "PUT", "/fs/after", b"after").status == 201
    cluster.namenode.kill()
    cluster.namenode.start()
    cluster.wait_alive()
    kept |= {"/fs/before": b"before", "/fs/after": b"after"}
    assert {path: read_file(cluster.url, path).body for path in kept} == kept
    assert "Traceback" not in cluster.namenode.log.read_text()


def test_restarted_datanodes_join_a_namenode_that_can_commit_nothing(full_namenode: Cluster) -> None:
    """Files stay readable, and the joins are committed when space returns."""
    cluster, data = full_namenode, os.urandom(MIB)
    cluster.start()
    assert call(cluster.url, "PUT", "/fs/before", data).status == 201
    leave_free_pages(cluster)
    for server in cluster.servers:
        server.kill()

    def admitted() -> list[records.AdmittedRecord]:
        with reading(database(cluster), with_log=False) as txn:
            return list(records.scan_admitted(txn))

    before = admitted()
    # LMDB reuses no page that a reader may see, so each commit must grow the file once the free ones are used up.
    with reading(database(cluster), with_log=False):
        filler = fill_for_a_start(cluster)
        cluster.namenode.start()
        cluster.datanodes[0].start()
        cluster.wait_alive(1)
        for number in count():
            fill(cluster)
            if call(cluster.url, "POST", f"/fs/before?op=setattr&uid={number}", b"").status == 507:
                break
        for server in cluster.servers:
            if server.running():
                server.kill()
        fill_for_a_start(cluster)
        cluster.start()
        assert read_file(cluster.url, "/fs/before").body == data
        assert call(cluster.url, "POST", "/fs/refused?op=mkdir", b"").status == 507

    filler.unlink()
    wait_until(lambda: not any(one in before for one in admitted()), "the joins are committed")
    assert call(cluster.url, "PUT", "/fs/after", data).json()["replicas"] == 2
    assert "Traceback" not in cluster.namenode.log.read_text()


def test_a_new_cluster_is_not_begun_on_a_full_disk(full_namenode: Cluster) -> None:
    filler = fill(full_namenode)
    full_namenode.namenode.start()
    wait_until(lambda: not full_namenode.namenode.running(), "it ends")
    said = full_namenode.namenode.log.read_text()
    assert "No space left on device" in said
    assert str(database(full_namenode)) in said
    assert "Traceback" not in said
    filler.unlink()
    full_namenode.start()
    assert call(full_namenode.url, "PUT", "/fs/x", b"x").status == 201
