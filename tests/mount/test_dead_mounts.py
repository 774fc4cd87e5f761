"""Mounts whose process died are replaced at once, and no others: neither living ones nor such as do not answer."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

from dfslib.mount.fuse.abort_watchdog import open_abort
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, Mount, attempt, run, waits_for_mount

DFS = [sys.executable, str(ROOT / "dfs.py")]


def die(mount: Mount) -> None:
    """With the attributes of its root in the kernel's cache, so that stat goes on as if it lived."""
    run(["stat", str(mount.path)])
    assert mount.process is not None
    mount.process.kill()
    mount.process.wait()
    assert mount.mounted


def layers(place: Path) -> int:
    return Path("/proc/self/mountinfo").read_text().count(f" {place} ")


def test_a_dead_mount_is_replaced_at_once(cluster: Cluster, make_mount: MakeMount) -> None:
    mount = make_mount(cluster.url)
    die(mount)
    run([*DFS, str(mount.path), cluster.url])
    run("echo again > f; cat f", mount.path)
    assert layers(mount.path) == 1
    run([*DFS, "umount", str(mount.path)])


def test_of_many_who_find_a_dead_mount_one_replaces_it(cluster: Cluster, make_mount: MakeMount) -> None:
    mount = make_mount(cluster.url)
    die(mount)
    started = [
        subprocess.Popen([*DFS, str(mount.path), cluster.url], stderr=subprocess.PIPE, text=True) for _ in range(3)
    ]
    said = [process.communicate(timeout=3 * DEADLINE_S)[1] for process in started]
    assert sorted(process.returncode for process in started) == [0, 1, 1], said
    assert sum("already mounted" in text for text in said) == 2
    assert layers(mount.path) == 1
    run("echo again > f; cat f", mount.path)


def test_a_mount_that_does_not_answer_is_left_alone(cluster: Cluster, make_mount: MakeMount) -> None:
    mount = make_mount(cluster.url)
    assert mount.process is not None
    mount.process.send_signal(signal.SIGSTOP)
    done = attempt([*DFS, str(mount.path), cluster.url])
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert "not responding" in done.stderr
    mount.process.send_signal(signal.SIGCONT)
    run("echo alive > f; cat f", mount.path)
    assert "already mounted\n" in attempt([*DFS, str(mount.path), cluster.url]).stderr


def test_a_link_to_a_mount_is_that_mount(cluster: Cluster, make_mount: MakeMount, tmp_path: Path) -> None:
    mount = make_mount(cluster.url)
    link = tmp_path / "link"
    link.symlink_to(mount.path)
    assert "already mounted" in attempt([*DFS, str(link), cluster.url]).stderr
    die(mount)
    run([*DFS, str(link), cluster.url])
    run([*DFS, "umount", str(link)])
    assert not mount.mounted


RENAME_WHAT_CANNOT_BE_WRITTEN = """
import os
f = os.open("d/x", os.O_WRONLY | os.O_CREAT)
os.write(f, bytes(2_000_000))  # too large for the write-back queue
os.rename("d/x", "d/y")
"""


def test_programs_do_not_wait_for_a_mount_that_was_killed_while_it_told_the_kernel_of_a_change(
    make_cluster: MakeCluster, make_mount: MakeMount
) -> None:
    """The rename has the directory's lock, which the mount's thread waits for: neither could end without the other."""
    cluster = make_cluster()
    mount, other = make_mount(cluster.url), make_mount(cluster.url)
    run("mkdir d; touch d/known; stat d/known", mount.path)
    for datanode in cluster.datanodes:
        datanode.pause()
    assert mount.process is not None
    abort = open_abort(mount.path)
    assert abort is not None
    program = subprocess.Popen(
        [sys.executable, "-c", RENAME_WHAT_CANNOT_BE_WRITTEN], cwd=mount.path, stderr=subprocess.DEVNULL
    )
    try:
        wait_until(lambda: is_in("fuse_rename", program.pid), "the rename waits")
        run("rm d/known", other.path)
        wait_until(lambda: is_in("fuse_reverse_inval_entry", mount.pid), "the mount tells of it")
        mount.process.kill()
        assert program.wait(DEADLINE_S) == 1
        assert mount.process.wait(DEADLINE_S) == -signal.SIGKILL
    finally:
        os.write(abort, b"1")  # or what failed here would stay until the machine is started again
        os.close(abort)
        for datanode in cluster.datanodes:
            datanode.resume()


def is_in(function: str, process: int) -> bool:
    """Whether one of its threads waits in a function of the kernel."""
    return any(function in (task / "stack").read_text() for task in Path(f"/proc/{process}/task").iterdir())


def processes_of(mountpoint: Path) -> list[str]:
    """The processes that serve a mount, by their command lines; those that have ended have none."""
    found = []
    for folder in Path("/proc").glob("[0-9]*"):
        try:
            words = (folder / "cmdline").read_bytes().split(b"\0")
        except OSError:
            continue
        if str(mountpoint).encode() in words and any(word.endswith(b"dfs.py") for word in words):
            found.append(folder.name)
    return found


def test_what_a_killed_mount_had_locked_is_free_when_it_is_mounted_again(
    cluster: Cluster, make_mount: MakeMount
) -> None:
    mount = make_mount(cluster.url)
    run("touch locked", mount.path)
    holder = subprocess.Popen(
        ["flock", "locked", "sh", "-c", "echo has it; read end"],
        cwd=mount.path, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
    )  # fmt: skip
    assert holder.stdout is not None
    assert holder.stdout.readline() == b"has it\n"
    mount.kill()
    holder.communicate(b"\n", timeout=DEADLINE_S)
    mount.start()
    run("flock --nonblock locked true", mount.path)


def test_a_mount_that_was_taken_off_does_not_take_its_successor_with_it(
    cluster: Cluster, make_mount: MakeMount
) -> None:
    mount = make_mount(cluster.url)
    old, held = mount.process, os.open(mount.path, os.O_RDONLY)
    assert old is not None
    try:
        run(["umount", "-l", str(mount.path)])
        mount.start()
        old.terminate()
        assert old.wait(DEADLINE_S) == 0
        assert mount.mounted
    finally:
        os.close(held)


def test_umount_tells_of_a_mount_that_dies_while_it_waits(cluster: Cluster, make_mount: MakeMount) -> None:
    mount = make_mount(cluster.url)
    mount.pause()
    with subprocess.Popen([*DFS, "umount", str(mount.path)]) as umount:
        children = Path(f"/proc/{umount.pid}/task/{umount.pid}/children")
        wait_until(lambda: any(waits_for_mount(int(one)) for one in children.read_text().split()), "it has asked")
        os.kill(mount.pid, signal.SIGKILL)
        assert umount.wait(DEADLINE_S) == 1
    assert not mount.mounted
