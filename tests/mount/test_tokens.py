"""Mounts of a cluster that asks for tokens: with a good one, without, and with one that is revoked while it is used."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.children import child
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import ROOT, Cluster, MakeCluster, free_ports, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import PROGRAM_S, MakeMount, Mount, attempt, run

DFS = [sys.executable, str(ROOT / "dfs.py")]
AT_ONCE_S = 5.0
"""Far less than a program waits for a namenode that is away."""
HOLD_OPEN = """
import os, sys
held = os.open("held", os.O_RDWR | os.O_CREAT)
os.write(held, b"x" * 3_000_000)
print("written", flush=True)
sys.stdin.readline()
for call, *arguments in ((os.pread, 10, 0), (os.write, b"y"), (os.fsync,), (os.close,)):
    try:
        call(held, *arguments)
        print("done")
    except OSError as error:
        print(error.strerror)
"""


@pytest.fixture
def guarded(make_cluster: MakeCluster) -> Cluster:
    """It asks for a token as soon as `keeper` has made one."""
    return make_cluster(1)


@pytest.fixture
def keeper(guarded: Cluster) -> Iterator[HttpNameNode]:
    """Has an admin token."""
    with administering(guarded) as dfs:
        yield dfs


def is_refused(mount: Mount, command: str) -> bool:
    """`command` has $M for the mount: nobody has his working directory there any more."""
    begun = time.monotonic()
    done = attempt(command, M=str(mount.path))
    assert time.monotonic() - begun < AT_ONCE_S
    return done.returncode != 0 and "Permission denied" in done.stderr


def refused_while_it_has_something_open(mount: Mount, revoke: Callable[[], object]) -> list[str]:
    """What a program is told by the file that it has open, once all others are refused."""
    with child(
        [sys.executable, "-c", HOLD_OPEN], cwd=mount.path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "written\n"
        revoke()
        wait_until(lambda: is_refused(mount, "cat $M/d/f"), "a file that was cached is refused")
        for command in (
            "cat $M/d/link", "ls $M/d", "stat $M/d/f", "echo x > $M/d/f", "mkdir $M/e", "df $M", "stat $M",
            "cat $M/none",
        ):  # fmt: skip
            assert is_refused(mount, command), command
        said, _ = holder.communicate("go on\n", timeout=DEADLINE_S)
    return str(said).splitlines()


def test_one_without_a_good_token_ends_with_a_line_that_says_so(
    guarded: Cluster, keeper: HttpNameNode, tmp_path: Path
) -> None:
    place = tmp_path / "mnt"
    place.mkdir()
    (tmp_path / "bad").write_text("dfs_00000000_" + "a" * 43)
    address = [str(place), "127.0.0.1", str(guarded.namenode.port)]
    for options, said in (
        ([], "requires a token"),
        (["-o", f"token_file={tmp_path}/bad"], "does not accept the given token"),
        (["-o", f"token_file={tmp_path}/missing"], "missing: No such file"),
    ):
        done = attempt([*DFS, "mount", *options, *address], None, PROGRAM_S)
        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
        assert said in done.stderr
    assert attempt([*DFS, "mount", *address], DFS_TOKEN="two words").returncode == 2


def test_one_whose_token_is_revoked_is_refused_until_there_is_another(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    token = keeper.create_token()
    file.write_text(token.token)
    mount = make_mount(guarded.url, "-o", f"token_file={file}")
    run("mkdir d; echo cached > d/f; cat d/f; ls -l d; ln -s f d/link; cat d/link", mount.path)
    guarded.datanodes[0].pause()  # else all that is written would be on it by then
    try:
        said = refused_while_it_has_something_open(mount, lambda: keeper.revoke_token(token.id))
    finally:
        guarded.datanodes[0].resume()
    assert said == ["Permission denied"] * 4
    file.write_text(keeper.create_token().token)
    wait_until(lambda: attempt("cat $M/d/f", M=str(mount.path)).stdout == "cached\n", "the new token is good")
    run("echo more >> d/f; ls d", mount.path)
    wait_until(lambda: keeper.stat("/held").size == 3_000_000, "what was written before is kept")
    log = mount.log.read_text()
    assert log.count("does not accept the given token") == 1
    assert "dfs_" not in log
    assert mount.stop() == 0


def test_one_that_is_refused_can_be_taken_off(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = keeper.create_token()
    monkeypatch.setenv("DFS_TOKEN", token.token)
    mount = make_mount(guarded.url)
    run("echo x > f", mount.path)
    keeper.revoke_token(token.id)
    wait_until(lambda: is_refused(mount, "cat $M/f"), "it is refused")
    run([*DFS, "umount", str(mount.path)])
    assert mount.process is not None
    assert mount.process.wait(DEADLINE_S) == 0


def test_a_token_for_reading_makes_a_mount_read_only(
    guarded: Cluster, keeper: HttpNameNode, make_mount: MakeMount, monkeypatch: pytest.MonkeyPatch
) -> None:
    keeper.tee("/f", b"content\n")
    monkeypatch.setenv("DFS_TOKEN", keeper.create_token(rights="ro").token)
    mount = make_mount(guarded.url)
    assert run("cat f", mount.path) == "content\n"
    assert "Read-only file system" in attempt("echo x > f", mount.path).stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="only root mounts by mount(8)")
def test_the_helper_of_mount_takes_the_file(guarded: Cluster, keeper: HttpNameNode, tmp_path: Path) -> None:
    place, file = tmp_path / "mnt", tmp_path / "token"
    place.mkdir()
    file.write_text(keeper.create_token().token)
    source = f"127.0.0.1:{guarded.namenode.port}"
    assert attempt([*DFS, source, str(place), "-o", "rw"]).returncode == 32
    run([*DFS, source, str(place), "-o", "rw,token_file=token"], tmp_path)
    try:
        run("echo x > f; cat f", place)
    finally:
        run(["umount", str(place)])


def test_dfs_up_mounts_its_own_cluster(tmp_path: Path) -> None:
    """It can show the cluster's key."""
    port, place = str(free_ports(2)[0]), tmp_path / "mnt"
    command = [*DFS, "up", "--datanodes", "1", "--port", port, "--data", str(tmp_path / "data"), "--mount", str(place)]
    with child(command, env=os.environ | {"DFS_AUTH": "required"}, stdout=subprocess.PIPE, text=True) as up:
        try:
            assert up.stdout is not None
            assert f"mounted: {place}\n" in [up.stdout.readline() for _ in range(4)]
            run(["mkdir", str(place / "d")])
        finally:
            up.send_signal(signal.SIGINT)
        assert up.wait(DEADLINE_S) == 0
