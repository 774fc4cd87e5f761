"""`-o meta=local`: programs wait for nothing, and nobody can tell, whatever becomes of the mount."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.client.results import MountInfo
from tests.cluster.harness.plain_http import call, read_file
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, MakeSharedMount, Mount, attempt, run


def make(folder: Path, count: int, first: int = 0) -> None:
    for number in range(first, first + count):
        (folder / "new").write_text(str(number))
        (folder / "new").rename(folder / str(number))


def is_synced(descriptor: int) -> bool:
    """As `sync PATH` does it. A program that is started would close, and so flush, what this one has open."""
    with suppress(OSError):
        os.fsync(descriptor)
        return True
    return False


def test_others_see_all_at_once(cluster: Cluster, mount: Mount, make_shared_mount: MakeSharedMount) -> None:
    local = make_shared_mount("-o", "meta=local")
    (folder := local.path / "own").mkdir()
    for turn in range(5):
        make(folder, 20, turn * 20)
        last = str(turn * 20 + 19)
        assert read_file(cluster.url, f"/fs/own/{last}").body == last.encode()
        make(folder, 1, turn * 20)
        assert len(list((mount.path / "own").iterdir())) == turn * 20 + 20
        (mount.path / "own" / last).write_text("theirs")
        assert (folder / last).read_text() == "theirs"
    shutil.rmtree(folder)
    assert not (mount.path / "own").exists()


def test_status_tells_what_a_mount_has_to_itself(
    cluster: Cluster, mount: Mount, make_shared_mount: MakeSharedMount
) -> None:
    local = make_shared_mount("-o", "meta=local")
    with HttpNameNode(cluster.url) as dfs:

        def known() -> MountInfo:
            return next(one for one in dfs.mounts() if one.name.endswith(f":{local.path}"))

        (folder := local.path / "told").mkdir()
        make(folder, 20)
        before = known().recalls
        wait_until(lambda: make(folder, 1) or known().directories > 0, "it holds a directory")
        make(folder, 1)
        assert len(list((mount.path / "told").iterdir())) == 20
        assert known().recalls > before
        assert (known().fences, known().lost) == (0, 0)
    shown = subprocess.run(
        [sys.executable, str(ROOT / "dfs.py"), "status", "--url", cluster.url],
        capture_output=True, text=True, check=True, timeout=DEADLINE_S,
    )  # fmt: skip
    assert f":{local.path} connected " in " ".join(shown.stdout.split())


def test_what_a_killed_mount_had_not_told_is_an_end_of_what_it_did(
    make_cluster: MakeCluster, make_mount: MakeMount
) -> None:
    cluster = make_cluster(1)
    mount = make_mount(cluster.url, "-o", "meta=local")
    (folder := mount.path / "own").mkdir()
    make(folder, 50)
    directory = os.open(folder, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)
    make(folder, 50, 50)
    os.kill(mount.pid, signal.SIGKILL)
    answer = call(cluster.url, "GET", "/fs/own")
    assert answer.status == 200
    left = {int(entry["name"]) for entry in answer.json()["entries"] if entry["name"] != "new"}
    assert left == set(range(len(left)))
    assert len(left) >= 50
    assert all(read_file(cluster.url, f"/fs/own/{number}").body == b"%d" % number for number in left)


def test_sync_of_the_mount_point_waits_for_all_that_was_done(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    """Also for a file that is open, in another directory. It fails while the cluster does not have all."""
    cluster = make_cluster(1)
    mount = make_mount(cluster.url, "-o", "timeout=3")
    (folder := mount.path / "own").mkdir()
    make(folder, 5)
    file, top = os.open(folder / "open", os.O_WRONLY | os.O_CREAT), os.open(mount.path, os.O_RDONLY)
    os.fsync(top)
    cluster.namenode.pause()
    os.write(file, b"written")
    with pytest.raises(OSError, match="Input/output error"):
        os.fsync(top)
    cluster.namenode.resume()
    os.write(file, b", and more")
    wait_until(lambda: is_synced(top), "all is on disks")
    mount.kill()
    for one in (file, top):
        with suppress(OSError):  # its mount is gone
            os.close(one)
    assert read_file(cluster.url, "/fs/own/open").body == b"written, and more"


def test_http_takes_only_the_directories_that_it_is_about(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    cluster = make_cluster(1)
    mount = make_mount(cluster.url)
    with HttpNameNode(cluster.url) as dfs:
        dfs.makedirs("/theirs")
        dfs.makedirs("/mine")
        (folder := mount.path / "mine" / "a" / "b").mkdir(parents=True)
        make(folder, 5)
        wait_until(lambda: make(folder, 1) or dfs.mounts()[0].directories > 0, "it holds a directory")
        dfs.write_text("/theirs/file", "text")
        assert call(cluster.url, "POST", "/fs/theirs/link?op=symlink&to=../mine/a/b").status == 201
        assert len(call(cluster.url, "GET", "/fs/theirs").json()["entries"]) == 2
        assert dfs.mounts()[0].recalls == 0
        (folder / "c").mkdir()
        make(folder / "c", 1)
        assert dfs.read_text("/theirs/link/c/0") == "0"
        (mount.path / "mine" / "d" / "e").mkdir(parents=True)
        assert call(cluster.url, "POST", "/fs/theirs/file?op=rename&to=/mine/d/e/file").status == 200


def test_umount_leaves_a_mount_of_which_the_cluster_lacks_something(
    make_cluster: MakeCluster, make_mount: MakeMount
) -> None:
    cluster = make_cluster(1)
    mount = make_mount(cluster.url, "-o", "timeout=3")
    umount = [sys.executable, str(ROOT / "dfs.py"), "umount", str(mount.path)]
    (folder := mount.path / "own").mkdir()
    make(folder, 5)
    file = os.open(folder / "last", os.O_WRONLY | os.O_CREAT)
    cluster.namenode.pause()
    os.write(file, b"untold")
    with suppress(OSError):  # on a busy machine the lease is over by now
        os.close(file)
    refused = attempt(umount)
    assert (refused.returncode, mount.mounted) == (1, True)
    assert "--lazy" in refused.stderr
    cluster.namenode.resume()
    wait_until(lambda: attempt(umount).returncode == 0, "it is taken off")
    mount.kill()
    assert read_file(cluster.url, "/fs/own/last").body == b"untold"


def test_programs_wait_for_a_paused_mount_until_it_is_evicted(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    cluster = make_cluster(1)
    mount, other = make_mount(cluster.url), make_mount(cluster.url, "-o", "timeout=1")

    def dfs(*arguments: str) -> str:
        done = attempt([sys.executable, str(ROOT / "dfs.py"), *arguments, "--url", cluster.url])
        assert done.returncode == 0, done.stderr
        return done.stdout

    (folder := mount.path / "own").mkdir()
    make(folder, 5)
    (folder / "today").mkdir()
    (folder / "today" / "scan").write_text("the only copy")
    mount.pause()
    name = f"{socket.gethostname()}:{mount.path}"
    try:
        with subprocess.Popen(["ls", other.path / "own"]) as killed:
            wait_until(lambda: f"for the mount {name}." in dfs("status"), "status names the mount")
            killed.terminate()
            assert killed.wait(DEADLINE_S) == -signal.SIGTERM
        with subprocess.Popen(["mkdir", "-p", other.path / "own" / "today" / "theirs"]) as waiting:
            assert dfs("evict", name) == f"{name}: evicted\n"
            assert waiting.wait(DEADLINE_S) == 0
    finally:
        mount.resume()
    assert f"evicted in the last day: {name} (by an operator)" in dfs("status")
    wait_until(lambda: call(cluster.url, "GET", "/fs/own/today/scan").status != 404, "it has replayed the name")
    wait_until(lambda: read_file(cluster.url, "/fs/own/today/scan").body == b"the only copy", "and the content")
    assert sorted(one.name for one in (other.path / "own" / "today").iterdir()) == ["scan", "theirs"]


def test_nothing_is_lost_with_the_namenode_or_at_the_end(make_cluster: MakeCluster, make_mount: MakeMount) -> None:
    cluster = make_cluster(1)
    mount = make_mount(cluster.url, "-o", "meta=local")
    (folder := mount.path / "own").mkdir()
    make(folder, 50)
    cluster.namenode.kill()
    cluster.namenode.start()
    make(folder, 50, 50)
    assert mount.stop() == 0
    wait_until(lambda: read_file(cluster.url, "/fs/own/99").body == b"99", "all of it is there")
    assert all(read_file(cluster.url, f"/fs/own/{number}").body == str(number).encode() for number in range(100))


@pytest.mark.slow
def test_a_program_that_waits_for_a_paused_mount_does_not_delay_changes_elsewhere(
    make_cluster: MakeCluster, make_mount: MakeMount
) -> None:
    cluster = make_cluster(1)
    holder, waiter = make_mount(cluster.url), make_mount(cluster.url)
    with HttpNameNode(cluster.url) as dfs:
        for path in ("/parent", "/parent/a", "/elsewhere", "/elsewhere/a"):
            dfs.mkdir(path)
        run("stat parent/a elsewhere/a", waiter.path)
        (held := holder.path / "parent/held").mkdir()
        wait_until(lambda: make(held, 5) or any(one.directories for one in dfs.mounts()), "an exclusive lease")
        make(held, 5)
        holder.pause()
        program = subprocess.Popen(["stat", waiter.path / "parent/held"], stdout=subprocess.DEVNULL)
        try:
            wait_until(lambda: any(one.recalls for one in dfs.mounts()), "the lookup waiting")
            for directory in ("parent", "elsewhere"):
                dfs.rename(f"/{directory}/a", f"/{directory}/b")
            wait_until(lambda: attempt("stat elsewhere/a", waiter.path).returncode != 0, "the old name gone", 10)
            assert program.poll() is None
        finally:
            holder.resume()
            assert program.wait(DEADLINE_S) == 0
