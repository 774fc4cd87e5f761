"""Volumes on real mounts: one process serves many, and each is handed over or fenced alone."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from dfslib.errors import AccessDenied, NotFound, VolumeHeld
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import attempt, run
from tests.mount.test_tenants import guarded

__all__ = ["guarded"]
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="volumes are mounted by root")

HOLDER = """
import os, sys
def outcome(call, *arguments):
    try: call(*arguments)
    except OSError: return "fails"
    return "works"
f = os.open("table", os.O_RDWR | os.O_CREAT)
os.write(f, b"synced "); os.fsync(f); os.pread(f, 7, 0); os.stat("table")
print("synced", flush=True)
sys.stdin.readline()
os.write(f, b"x" * 300_000)
print("written", flush=True)
sys.stdin.readline()
print(outcome(os.fsync, f), outcome(os.pread, f, 7, 0), outcome(os.write, f, b"late"), outcome(os.stat, "table"),
      outcome(os.open, "table", os.O_RDWR), outcome(os.unlink, "table"), outcome(os.mkdir, "d"), outcome(os.listdir))
"""
"""The second write is too large for the namenode, so it stays unflushed while the datanodes are paused."""


class Holder:
    """A program that has synced `table`."""

    def __init__(self, path):
        self._process = subprocess.Popen(
            [sys.executable, "-c", HOLDER], cwd=path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self._process.stdout.readline() == "synced\n"

    def write(self):
        print(file=self._process.stdin, flush=True)
        assert self._process.stdout.readline() == "written\n"

    def outcomes(self):
        return set(self._process.communicate("\n", DEADLINE_S)[0].split())


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url) as client:
        yield client


def read(dfs, path):
    with dfs.open(path, "rb") as file:
        return file.read()


def test_a_volume_is_handed_over_after_its_release(cluster, dfs, make_host):
    dfs.create_volume("handed")
    one, two = make_host(cluster.url), make_host(cluster.url)
    path = one.mount("handed")
    run("mkdir d; echo kept > d/f; mv d/f f; sync .", path)
    assert not one.ask("is_wanted", "handed")
    with pytest.raises(VolumeHeld, match="access=shared"):
        two.mount("handed")
    wait_until(lambda: one.ask("is_wanted", "handed"), "the holder is notified")
    run("echo last >> f", path)
    assert one.ask("stop", "handed")
    assert not one.ask("disconnected", "handed")
    assert not os.path.ismount(path)
    assert run("cat f; ls", two.mount("handed")).split() == ["kept", "last", "d", "f"]


def test_changes_in_a_volumes_root_reach_its_kernel(cluster, dfs, make_host):
    dfs.create_volume("common", access="shared")
    one, two = make_host(cluster.url).mount("common"), make_host(cluster.url).mount("common")
    run("echo a > f; stat f .", one)
    run("mv f g; chmod 750 .", two)
    wait_until(lambda: attempt("stat f", one).returncode != 0, "the old name is gone")
    wait_until(lambda: run("stat -c %a .", one) == "750\n", "the new mode is seen")
    assert int(run("stat -c %i .", one)) != 1


def test_a_read_only_volume_and_a_missing_one(cluster, dfs, make_host):
    dfs.create_volume("library", access="ro")
    host = make_host(cluster.url)
    assert "Read-only file system" in attempt("touch f", host.mount("library")).stderr
    with pytest.raises(NotFound):
        host.mount("undefined")
    assert not os.path.ismount(host.folder / "undefined")


def test_an_evicted_holder_fails_for_good_and_changes_nothing(make_cluster, make_host):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as dfs:
        for name in ("db", "other"):
            dfs.create_volume(name)
        old, new = make_host(cluster.url), make_host(cluster.url)
        holder, other = Holder(old.mount("db")), old.mount("other")
        cluster.datanodes[0].pause()
        holder.write()
        old.send(signal.SIGSTOP)
        cluster.datanodes[0].resume()
        path = new.mount("db", waits=True)
        run("echo new >> table", path)
        old.send(signal.SIGCONT)
        assert old.ask("disconnected", "db")
        assert holder.outcomes() == {"fails"}
        assert not old.ask("ended", "db")
        assert run("cat table; ls -A", path) == "synced new\ntable\n"
        (host,) = dfs.ls("/lost+found")
        assert read(dfs, f"/lost+found/{host.name}{old.folder}/db/volumes/db/table") == bytes(7) + b"x" * 300_000
        run("echo unaffected > f; sync f", other)


def test_a_takeover_fences_a_connected_holder(cluster, dfs, make_host):
    dfs.create_volume("taken")
    host = make_host(cluster.url)
    path = host.mount("taken")
    holder = Holder(path)
    holder.write()
    dfs.take_over_volume("taken")
    assert host.ask("disconnected", "taken")
    assert holder.outcomes() == {"fails"}
    assert "not connected" in attempt(f"touch {path}/f").stderr  # the path does not lead to the local disk
    host.ask("stop", "taken")
    assert run(f"ls -A {path}") == ""
    assert run("head -c 7 table", host.mount("taken")) == "synced "


def test_a_holder_that_fences_itself_flushes_and_releases(make_cluster, make_host):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as dfs:
        dfs.create_volume("db")
    old, new = make_host(cluster.url), make_host(cluster.url)
    holder = Holder(old.mount("db"))
    cluster.datanodes[0].pause()
    holder.write()
    old.ask("fence", "db")
    assert old.ask("disconnected", "db")
    assert holder.outcomes() == {"fails"}
    with pytest.raises(VolumeHeld):
        new.mount("db")
    cluster.datanodes[0].resume()
    assert old.ask("ended", "db")
    assert run("cat table", new.mount("db")) == "synced " + "x" * 300_000


def test_a_fence_ends_a_close_that_waits_with_a_lock(make_cluster, make_host):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as dfs:
        dfs.create_volume("db")
        host = make_host(cluster.url)
        path = host.mount("db")
        cluster.datanodes[0].pause()
        code = "import fcntl; f = open('f', 'wb', 0); fcntl.lockf(f, fcntl.LOCK_EX); f.write(bytes(2 << 20)); f.close()"
        program = subprocess.Popen([sys.executable, "-c", code], cwd=path, stderr=subprocess.DEVNULL)
        wait_until(lambda: "fuse_flush" in Path(f"/proc/{program.pid}/stack").read_text(), "the close waits")
        dfs.take_over_volume("db")
        assert host.ask("disconnected", "db")
        assert program.wait(DEADLINE_S) == 1
        cluster.datanodes[0].resume()
        assert not host.ask("ended", "db")
        assert read(dfs, "/volumes/db/f") == b""


def test_a_volume_can_be_abandoned_in_an_outage(make_cluster, make_host):
    cluster = make_cluster(1)
    with HttpNameNode(cluster.url) as dfs:
        dfs.create_volume("db")
    host = make_host(cluster.url)
    holder = Holder(host.mount("db"))
    for server in cluster.servers:
        server.kill()
    holder.write()
    host.ask("abandon", "db")
    assert not host.ask("stop", "db")
    assert "fails" in holder.outcomes()
    assert not os.path.ismount(host.folder / "db")


def test_tenants_in_one_process_read_their_own_data(guarded, make_host):
    host = make_host(guarded.url)
    contents = {name: os.urandom(300_000) for name in ("one", "two")}
    with administering(guarded) as dfs:
        tokens = {}
        for name, data in contents.items():
            dfs.create_volume(name)
            with dfs.open(f"/volumes/{name}/f", "wb") as file:
                file.write(data)
            tokens[name] = dfs.create_token(f"/volumes/{name}").token
        with pytest.raises(AccessDenied):
            host.mount("two", token=tokens["one"])
        paths = {name: host.mount(name, token=token) for name, token in tokens.items()}
        assert {name: (path / "f").read_bytes() for name, path in paths.items()} == contents


@pytest.mark.parametrize(("scope", "stored"), [("/tenant", ["db", "lost+found"]), ("/tenant/db", ["db"])])
def test_a_tenants_lost_and_found_is_never_inside_its_volume(guarded, make_host, scope, stored):
    host = make_host(guarded.url)
    with administering(guarded) as dfs:
        dfs.create_volume("db", subdir="/tenant/db", create=True)
        holder = Holder(host.mount("db", token=dfs.create_token(scope).token))
        for datanode in guarded.datanodes:
            datanode.pause()
        holder.write()
        dfs.take_over_volume("db")
        for datanode in guarded.datanodes:
            datanode.resume()
        assert not host.ask("ended", "db")
        assert holder.outcomes() == {"fails"}
        assert [entry.name for entry in dfs.ls("/tenant")] == stored
        assert [entry.name for entry in dfs.ls("/tenant/db")] == ["table"]


def resident_bytes(pid):
    """The memory of a process and its descendants. Shared pages are counted in full."""
    status = Path(f"/proc/{pid}/status").read_text()
    own = int(status.partition("VmRSS:")[2].split()[0]) << 10
    return own + sum(map(resident_bytes, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))


def descriptors(pid):
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


def test_twenty_volumes_share_one_process_and_leave_nothing_behind(cluster, dfs, make_host):
    host, names = make_host(cluster.url), [f"idle{number}" for number in range(20)]
    pid = host.process.pid

    def use(name):
        dfs.create_volume(name)
        run("head -c 300000 /dev/urandom > f; sync f", host.mount(name))

    use("first")
    before = descriptors(pid)
    for name in names:
        use(name)
    assert len(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()) == 2  # the two watchdogs
    assert resident_bytes(pid) < 300e6
    for name in names:
        assert host.ask("stop", name)
    wait_until(lambda: descriptors(pid) < before + 10, "their descriptors are closed", 30)


def test_the_volumes_of_a_killed_process_are_free(cluster, dfs, make_host):
    old, new = make_host(cluster.url), make_host(cluster.url)
    for name in ("left", "right"):
        dfs.create_volume(name)
        old.mount(name)
    old.send(signal.SIGKILL)
    for name in ("left", "right"):
        wait_until(lambda name=name: not dfs.volume(name).users, "the watchdog has ended the session")
        new.mount(name)
