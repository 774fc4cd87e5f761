"""Behaviour that depends on the kernel, with the FUSE protocol capped to what older kernels speak.

7.31 is Linux 5.4. 7.37 is the last version that cannot expire a dentry, and 7.41 is Linux 6.12.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.mount.linux_calls import calls
from tests.mount.real_mount import attempt, require_fuse, run, waits_for_mount

pytestmark = pytest.mark.slow
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount inside a mount")


@pytest.fixture(params=[31, 37, 41], autouse=True)
def minor(request, monkeypatch):
    monkeypatch.setenv("DFS_FUSE_MINOR", str(request.param))
    return request.param


@pytest.fixture
def top(cluster, request):
    """The name of a directory for this test. No mount has an exclusive lease for it."""
    name = re.sub(r"\W", "_", request.node.name)
    with HttpNameNode(cluster.url) as tree:
        tree.mkdir(f"/{name}")
    return name


def restart_namenode(cluster):
    cluster.namenode.stop()
    cluster.namenode.start()
    cluster.wait_alive()


def test_the_log_names_the_capped_version_and_its_flags(cluster, make_mount, minor):
    log = make_mount(cluster.url).log.read_text()
    used = int(re.search(r"protocol=7\.(\d+)", log)[1])
    assert min(minor, 37) <= used <= minor or os.uname().release < "6.1"
    assert ("HANDLE_KILLPRIV_V2" in log) == (used >= 33)
    assert "PASSTHROUGH" not in log or used >= 40
    assert "HAS_SYNCFS" not in log


def test_names_that_change_after_a_restart_are_not_stale(cluster, make_mount, top):
    a, b = (make_mount(cluster.url, "-o", "meta=sync").path / top for _ in range(2))
    run("mkdir work; echo old > work/f; echo old > g", a)
    run("cat work/f g", b)
    restart_namenode(cluster)
    run("ls", b)
    run("mv work archive; mkdir work; echo newer > work/f; mv g h; echo newer > g", a)
    # A dentry times out after a minute, so a longer wait would prove nothing.
    wait_until(lambda: run("stat -c %s work/f g", b) == "6\n6\n", "the new files", 30)
    run("unlink work/f", b)
    assert run("find work archive -type f", a) == "archive/f\n"


@pytest.mark.parametrize("restarts", [False, True], ids=["pause", "restart"])
def test_changes_that_began_while_the_mount_was_away_follow_the_new_path(cluster, make_mount, top, restarts):
    a, paused = make_mount(cluster.url, "-o", "meta=sync").path / top, make_mount(cluster.url, "-o", "meta=sync")
    run("for d in 0 1 2 3; do mkdir -p work/$d/d; touch work/$d/f; done", a)
    run("stat . work work/* work/*/*", paused.path / top)
    paused.pause()
    if restarts:
        restart_namenode(cluster)
    run("cp -r work new; mv work archive; mv new work", a)
    before = run("find archive | sort", a)
    calls = ["unlink work/0/f", "rmdir work/1/d", "mkdir work/2/e", "mv -T work/3/f work/3/g"]
    programs = [subprocess.Popen(["sh", "-c", f"cd {paused.path / top} && exec {call}"]) for call in calls]
    try:
        wait_until(lambda: all(waits_for_mount(one.pid) for one in programs), "all programs blocked")
    finally:
        paused.resume()
        assert [one.wait(DEADLINE_S) for one in programs] == [0] * len(calls)
    assert run("find archive | sort", a) == before
    assert run("echo */*", a / "work").split() == ["0/d", "1/f", "2/d", "2/e", "2/f", "3/d", "3/g"]


@as_root
def test_nested_mounts_and_working_directories_survive(cluster, make_mount, top, tmp_path):
    here, there = (make_mount(cluster.url).path / top for _ in range(2))
    (tmp_path / "local").write_text("local\n")
    run(f"mkdir -p app/cache; touch app/conf; sync .; mount --bind {tmp_path}/local app/conf", here)
    worker = subprocess.Popen(["sleep", "infinity"], cwd=here / "app")
    try:
        run("mount -t tmpfs -o size=1m tmpfs app/cache; echo cached > app/cache/item", here)
        for turn in range(2):
            restart_namenode(cluster)
            run("ls -lR", here)
            run(f"for n in $(seq 8); do touch app/{turn}-$n; done", there)  # asks for an exclusive lease
            assert run("cat app/cache/item app/conf", here) == "cached\nlocal\n"
            assert run(["readlink", f"/proc/{worker.pid}/cwd"]) == f"{here}/app\n"
    finally:
        worker.kill()
        worker.wait()
        attempt("umount app/cache app/conf", here)


@as_root
def test_a_lookup_that_times_out_leaves_the_nested_mount_attached(cluster, make_mount, top, minor):
    if minor < 38:
        pytest.skip("without FUSE_EXPIRE_ONLY the dentry stays valid for a minute")
    here = make_mount(cluster.url, "-o", "timeout=2").path / top
    run("mkdir cache; sync .; mount -t tmpfs -o size=1m tmpfs cache; echo cached > cache/item", here)
    try:
        restart_namenode(cluster)  # expires the dentry
        wait_until(lambda: attempt(f"stat {here}").returncode == 0, "the mount back")
        cluster.namenode.pause()
        try:
            failed = attempt(f"stat {here}/cache/item", LC_ALL="C")
        finally:
            cluster.namenode.resume()
        assert "Cannot allocate memory" in failed.stderr  # the only error that detaches nothing on any kernel
        assert f" {here}/cache " in Path("/proc/self/mountinfo").read_text()
    finally:
        attempt(f"umount -c {here}/cache")


def test_privileges_are_cleared_and_appends_of_others_are_seen(cluster, make_mount, top):
    a, b = (make_mount(cluster.url).path / top for _ in range(2))
    run("echo one > f; chmod 6777 f", a)
    assert run("cat f", b) == "one\n"
    run("echo two >> f", a)
    run("echo three >> f", b)
    assert run("cat f", a) == run("cat f", b) == "one\ntwo\nthree\n"
    if os.geteuid() == 0:
        run("setpriv --reuid 7 --regid 7 --clear-groups sh -c 'echo four >> f'", b)
        assert run("cat f > /dev/null; stat -c %a f", a) == "777\n"


def test_newer_calls_work_or_fail_as_on_that_kernel(cluster, make_mount, top, minor):
    mount = make_mount(cluster.url)
    require_fuse(mount, minor)
    here = mount.path / top
    assert calls("print(error_of(tmpfile))", here) == ["ok" if minor >= 37 else "ENOTSUP"]
    assert (run("touch f; stat -c %W f", here) != "0\n") == (minor >= 39)
    assert ("not supported" in attempt("lsattr f", here, LC_ALL="C").stderr) == (minor < 34)
    assert calls("rename2('f', 'g', WHITEOUT); print(stat.S_ISCHR(os.stat('f').st_mode))", here) == ["True"]
