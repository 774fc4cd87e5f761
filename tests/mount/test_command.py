"""The command that mounts: it returns when the mount answers, or says in one line why it cannot."""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import os
import pwd
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.children import child
from tests.cluster.harness.real_cluster import ROOT, Cluster, free_ports, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, attempt, run

DFS = [sys.executable, str(ROOT / "dfs.py")]
NOBODY = 41005


@pytest.fixture
def place(tmp_path: Path) -> Iterator[Path]:
    """A directory; whatever is mounted there is taken off at the end."""
    made = tmp_path / "mnt"
    made.mkdir()
    yield made
    while f" {made} " in Path("/proc/self/mountinfo").read_text():
        subprocess.run(["umount", "-l", str(made)], check=True, timeout=DEADLINE_S)


def address(cluster: Cluster) -> list[str]:
    return ["127.0.0.1", str(cluster.namenode.port)]


def is_mounted(place: Path) -> bool:
    return f" {place} " in Path("/proc/self/mountinfo").read_text()


def test_it_returns_when_the_mount_answers(cluster: Cluster, place: Path, tmp_path: Path) -> None:
    run([*DFS, "--log", str(tmp_path / "log"), str(place), *address(cluster)])
    run("echo here > background", place)
    assert "mounted" in (tmp_path / "log").read_text()
    run([*DFS, "umount", str(place)])
    assert not is_mounted(place)
    wait_until(lambda: "unmounted" in (tmp_path / "log").read_text(), "the process has ended in good order")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes a mount namespace")
def test_it_ends_although_another_mount_namespace_has_the_mount(cluster: Cluster, make_mount: MakeMount) -> None:
    """As `ip netns exec` and containers make them."""
    mount = make_mount(cluster.url)
    command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", "echo; exec sleep 600"]
    with child(command, stdout=subprocess.PIPE) as other:
        try:
            assert other.stdout is not None
            assert other.stdout.readline() == b"\n"
            run("echo here > there", mount.path)
            assert mount.stop() == 0
        finally:
            other.kill()
    assert mount.log.read_text().count("unmounted") == 1


def test_failures_are_one_line_and_status_1(cluster: Cluster, place: Path, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    nobody = str(free_ports(1)[0])
    for arguments, said in (
        ([str(place), "127.0.0.1", nobody], f"cannot reach http://127.0.0.1:{nobody}/: Connection refused"),
        ([str(tmp_path / "missing"), *address(cluster)], "does not exist"),
        ([str(file), *address(cluster)], "not a directory"),
    ):
        for foreground in ([], ["-f"]):
            done = attempt([*DFS, *foreground, *arguments])
            assert (done.returncode, done.stdout) == (1, "")
            lines = [line for line in done.stderr.splitlines() if line.startswith("dfs: ")]
            assert len(lines) == 1
            assert said in lines[0]
            assert foreground or done.stderr.count("\n") == 1


def test_what_is_mounted_is_not_mounted_again(cluster: Cluster, place: Path) -> None:
    run([*DFS, str(place), *address(cluster)])
    done = attempt([*DFS, str(place), *address(cluster)])
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert "already mounted" in done.stderr
    run([*DFS, "umount", str(place)])
    done = attempt([*DFS, "umount", str(place)])
    assert done.returncode == 1
    assert "not a DFS mount" in done.stderr


def test_options(cluster: Cluster, place: Path) -> None:
    run([*DFS, "-o", f"uid={NOBODY},gid={NOBODY + 1},cache=32,timeout=5", str(place), *address(cluster)])
    run("echo x > shown", place)
    assert run("stat -c %u.%g shown", place) == f"{NOBODY}.{NOBODY + 1}\n"
    run([*DFS, "umount", str(place)])
    run([*DFS, "-o", "ro", str(place), *address(cluster)])
    assert run("cat shown", place) == "x\n"
    assert "Read-only file system" in attempt("echo y > shown", place).stderr
    run([*DFS, "umount", str(place)])


def test_somebody_who_is_not_root_mounts(
    cluster: Cluster, tmp_path: Path, place: Path, request: pytest.FixtureRequest
) -> None:
    if os.geteuid() != 0:
        pytest.skip("changes users: needs root")
    for above in (place, *place.parents):
        if above.stat().st_mode & 0o005 != 0o005:  # pytest's folders are for their owner
            above.chmod(0o755)
    user = pwd.getpwnam("nobody")  # fusermount3 wants one that has a name
    os.chown(place, user.pw_uid, user.pw_gid)
    device = Path("/dev/fuse")
    mode = device.stat().st_mode
    device.chmod(0o666)  # as udev has it; undone below
    request.addfinalizer(lambda: device.chmod(mode & 0o7777))
    as_user = ["setpriv", "--reuid", str(user.pw_uid), "--regid", str(user.pw_gid), "--clear-groups"]
    reachable = attempt([*as_user, sys.executable, "-c", ""])
    if reachable.returncode:
        pytest.skip(f"another user cannot start {sys.executable}")
    options = ["-o", "relatime,noexec,noatime,nosuid,nodev,sync,user"]
    done = attempt([*as_user, *DFS, *options, str(place), *address(cluster)], tmp_path, HOME=str(tmp_path))
    assert done.returncode == 0, done.stderr
    flags = run(["findmnt", "-n", "-o", "VFS-OPTIONS", "--mountpoint", str(place)]).strip().split(",")
    assert {"noexec", "noatime", "nosuid", "nodev"} <= set(flags)
    run([*as_user, "bash", "-c", f"echo mine > {place}/mine || true; ls {place}"])
    run([*as_user, *DFS, "umount", str(place)])
    assert not is_mounted(place)


def test_the_portable_binding(cluster: Cluster, place: Path, tmp_path: Path) -> None:
    run([*DFS, "--binding", "fusepy", "--log", str(tmp_path / "log"), str(place), *address(cluster)])
    run("mkdir d; echo one > d/f; cp d/f d/g; mv d/g d/h; ln -s f d/l; ln d/f d/hard; chmod 600 d/f", place)
    assert run("cat d/f d/h d/l; ls d; stat -c %a.%h d/f", place).split() == [
        "one", "one", "one", "f", "h", "hard", "l", "600.2",
    ]  # fmt: skip
    run("head -c 3000000 /dev/urandom > big; cp big copy; cmp big copy; truncate -s 5 big; rm -r d copy big", place)
    assert run("ls", place) == run([*DFS, "--url", cluster.url, "ls", "/"])
    run([*DFS, "umount", str(place)])
    assert not is_mounted(place)
    run([*DFS, "--binding", "fusepy", "--log", str(tmp_path / "log"), str(place), *address(cluster)])
    run([*DFS, "umount", "--lazy", str(place)])
    assert not is_mounted(place)


@pytest.mark.parametrize("binding", ["linux", "fusepy"])
def test_sigterm_does_not_cut_its_end_short(cluster: Cluster, make_mount: MakeMount, binding: str) -> None:
    mount = make_mount(cluster.url, "--binding", binding)
    assert mount.process is not None
    run(f"mkdir {binding}; echo kept > {binding}/f", mount.path)
    process = mount.process

    def has_ended() -> bool:
        process.terminate()
        return process.poll() is not None

    wait_until(has_ended, "it has ended", pause_s=0.0002)
    assert "files_not_written=0" in mount.log.read_text()
    assert run([*DFS, "--url", cluster.url, "cat", f"/{binding}/f"]) == "kept\n"


@pytest.mark.parametrize("is_taken", [False, True])
def test_sigterm_while_it_mounts_leaves_the_place_as_it_was(cluster: Cluster, place: Path, *, is_taken: bool) -> None:
    if is_taken:
        run([*DFS, str(place), *address(cluster)])
    above = os.open(place.parent, os.O_RDONLY)
    fcntl.flock(above, fcntl.LOCK_EX)  # who mounts waits for it
    with child([*DFS, "-f", str(place), *address(cluster)]) as mount:
        waits = ["find", f"/proc/{mount.pid}/fd", "-lname", str(place.parent)]
        wait_until(lambda: attempt(waits).stdout or mount.poll() is not None, "it waits for its turn")
        mount.terminate()
        os.close(above)
    assert is_mounted(place) == is_taken
    run("stat -f .", place)


@contextlib.contextmanager
def up_at(place: Path) -> Iterator[subprocess.Popen[str]]:
    """`dfs up` when it is ready, with its state beside the mount point."""
    command = [*DFS, "up", "--datanodes=2", f"--port={free_ports(3)[0]}", f"--mount={place}"]
    with child(command, cwd=place.parent, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as up:
        assert up.stdout is not None
        assert f"mounted: {place}\n" in list(itertools.takewhile(lambda line: "Ctrl-C" not in line, up.stdout))
        yield up
        up.terminate()
        up.wait(DEADLINE_S)


@pytest.mark.parametrize("taken_off_before", [False, True])
def test_up_ends_the_mount_first(place: Path, tmp_path: Path, *, taken_off_before: bool) -> None:
    with up_at(place) as up:
        run("echo kept > f", place)
        if taken_off_before:
            run([*DFS, "umount", str(place)])
    assert up.returncode == 0
    assert not is_mounted(place)
    assert "files_not_written=0" in (tmp_path / "var" / "mount.log").read_text()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP])
def test_up_keeps_what_was_written_to_a_file_that_is_open(place: Path, number: int) -> None:
    write = "import os; os.write(os.open('f', os.O_CREAT | os.O_WRONLY), b'x' * 300000); print(); os.read(0, 1)"
    command = [sys.executable, "-uc", write]
    with up_at(place) as up, child(command, cwd=place, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout is not None and writer.stdout.readline()
        up.send_signal(number)
        up.wait(DEADLINE_S)
    with up_at(place):
        assert run("cat f", place).count("x") == 300000
    assert up.returncode == 0


def test_up_that_is_killed_leaves_no_mount(place: Path) -> None:
    with up_at(place) as up:
        up.kill()
        wait_until(lambda: not is_mounted(place), "the mount is taken off")


def test_up_takes_off_a_mount_that_was_killed(place: Path) -> None:
    with up_at(place) as up:
        assert up.stdout is not None
        children = Path(f"/proc/{up.pid}/task/{up.pid}/children").read_text().split()
        (mount,) = (pid for pid in children if "--foreground" in Path(f"/proc/{pid}/cmdline").read_text())
        os.kill(int(mount), signal.SIGKILL)
        assert "mount was killed by SIGKILL" in up.stdout.readline()
    assert (up.returncode, is_mounted(place)) == (1, False)
