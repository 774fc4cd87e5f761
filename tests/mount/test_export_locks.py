"""Locks on files of another machine hold for the programs there, too, and for all other mounts."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from tests.children import child
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.gate import Gate
from tests.cluster.harness.real_cluster import Cluster, free_ports, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import MakeMount, Mount, attempt, run
from tests.mount.test_locks import Hold, hold

__all__ = ["hold"]


INSERT = """
import sqlite3, sys
with sqlite3.connect(sys.argv[1], timeout=60) as rows:
    for number in range(10):
        rows.execute("insert into t values(?)", (number,))
        rows.commit()
"""


def test_a_database_is_used_from_everywhere(exporter: Exporter, mount: Mount, other_mount: Mount) -> None:
    places = [exporter.root / "db", mount.path / "alice/db", other_mount.path / "alice/db"]
    run(["sqlite3", str(places[0]), "create table t(x)"])
    inserting = [subprocess.Popen([sys.executable, "-c", INSERT, str(place)]) for place in places]
    assert [process.wait(DEADLINE_S) for process in inserting] == [0] * 3
    found = [run(["sqlite3", str(place), "select count(*) from t; pragma integrity_check"]) for place in places]
    assert found == ["30\nok\n"] * 3


@pytest.mark.parametrize("options", ["mode=rw", "mode=ro&readonly_shm=1"])
def test_a_mount_gets_an_error_for_a_wal_database_that_is_open_elsewhere(exporter, mount, options):
    name = f"wal{len(options)}"
    count = ["sqlite3", f"file:{mount.path}/alice/{name}?{options}", "select count(*) from t"]
    with closing(sqlite3.connect(exporter.root / name, isolation_level=None)) as local:
        local.executescript("pragma journal_mode=wal; create table t(x); insert into t values (1)")
        assert "disk I/O error" in attempt(count).stderr
        assert local.execute("select count(*) from t").fetchone() == (1,)


@pytest.mark.parametrize("how", ["fcntl", "flock"])
def test_a_lock_is_held_against_everybody(
    how: str, exporter: Exporter, mount: Mount, other_mount: Mount, hold: Hold
) -> None:
    (exporter.root / how).touch()
    places = [exporter.root / how, mount.path / "alice" / how, other_mount.path / "alice" / how]
    for here in places:
        holder = hold(here, how)
        assert holder.said() == "locked"
        others = [place for place in places if place != here]
        assert [hold(place, how, "sh").said() for place in others] == ["errno 11"] * 2
        waiting = hold(others[0], how, wait=True)
        holder.go()
        assert waiting.said() == "locked"
        waiting.kill()
        again = hold(here, how, wait=True)
        assert again.said() == "locked"
        again.go()


def test_readers_share_and_ranges_are_apart(exporter: Exporter, mount: Mount, hold: Hold) -> None:
    there, here = exporter.root / "ranges", mount.path / "alice/ranges"
    assert hold(here, kind="sh", start=0, length=10).said() == "locked"
    assert hold(there, kind="sh", start=5, length=10).said() == "locked"
    assert hold(there, start=9, length=1).said() == "errno 11"
    assert hold(there, start=20, length=10).said() == "locked"
    assert hold(here, start=29, length=5).said() == "errno 11"
    assert hold(here, start=30).said() == "locked"


REMOVED = """
import errno, fcntl, os, sys
there, here = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT), os.open(sys.argv[2], os.O_RDWR)
def lock(file, start):
    try: fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, start)
    except OSError as error: return errno.errorcode[error.errno]
    return "locked"
print(lock(here, 0))
os.write(there, b"changed")
os.unlink(sys.argv[1])
print(lock(here, 1))
fcntl.lockf(there, fcntl.LOCK_EX, 1, 1)
print(lock(there, 0))
"""


def test_a_call_that_fails_behind_the_grant_leaves_what_was_locked_before(exporter: Exporter, mount: Mount) -> None:
    said = run([sys.executable, "-c", REMOVED, str(exporter.root / "removed"), str(mount.path / "alice/removed")])
    assert said.split() == ["locked", "ESTALE", "EAGAIN"]


COUNT = """
import fcntl, os, sys
with open(sys.argv[1], "r+b", buffering=0) as file:
    for _ in range(int(sys.argv[2])):
        fcntl.lockf(file, fcntl.LOCK_EX)
        count = int(os.pread(file.fileno(), 100, 0))
        os.pwrite(file.fileno(), b"%d" % (count + 1), 0)
        fcntl.lockf(file, fcntl.LOCK_UN)
"""


def test_who_gets_a_lock_finds_what_was_written_before(exporter: Exporter, mount: Mount, other_mount: Mount) -> None:
    (exporter.root / "count").write_text("0")
    folders = [exporter.root, mount.path / "alice", other_mount.path / "alice", mount.path / "alice"]
    counting = [subprocess.Popen([sys.executable, "-c", COUNT, str(folder / "count"), "50"]) for folder in folders]
    assert [process.wait(DEADLINE_S) for process in counting] == [0] * 4
    assert (exporter.root / "count").read_text() == "200"


def test_locks_outlive_a_connection_and_not_their_mount(cluster: Cluster, make_mount: MakeMount, hold: Hold) -> None:
    (port,) = free_ports(1)
    with Gate(f"http://127.0.0.1:{port}/") as gate:
        exporter = Exporter(cluster, "/bob:rw", "bob", DFS_PORT=str(port), DFS_PUBLIC_URL=gate.url)
        exporter.start()
        cut_off, dying = make_mount(cluster.url), make_mount(cluster.url)
        assert hold(cut_off.path / "bob/kept").said() == "locked"
        assert hold(dying.path / "bob/lost").said() == "locked"
        waiting = hold(exporter.root / "lost", wait=True)
        gate.shut()
        gate.open()
        dying.kill()
        assert waiting.said() == "locked"
        assert hold(exporter.root / "kept").said() == "errno 11"
        exporter.stop()


WRITE = """
import errno, fcntl, os, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fcntl.lockf(file, fcntl.LOCK_EX)
print("locked", flush=True)
sys.stdin.readline()
while True:
    try: os.pwrite(file, b"mine", 0)
    except OSError as error: print(errno.errorcode[error.errno], flush=True)
    else: print("written", flush=True)
    sys.stdin.readline()
"""


def test_who_lost_a_lock_writes_nothing_more(cluster: Cluster, mount: Mount, hold: Hold) -> None:
    exporter = Exporter(cluster, "/carol:rw", "carol")
    exporter.start()
    path = mount.path / "carol/f"
    command = [sys.executable, "-c", WRITE, str(path)]
    with child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        assert program.stdin is not None
        assert program.stdout is not None
        assert program.stdout.readline() == "locked\n"
        exporter.kill()
        assert hold(exporter.root / "f").said() == "locked"
        exporter.start()
        wait_until(lambda: "locks lost" in mount.log.read_text(), "the mount hears of it")
        for _ in range(2):
            program.stdin.write("\n")
            program.stdin.flush()
            assert program.stdout.readline() == "EIO\n"
        program.kill()
    assert (exporter.root / "f").read_bytes() == b""
    run(f"echo again > {path}")
    exporter.stop()


def test_who_may_not_write_locks_nothing(cluster: Cluster, mount: Mount, hold: Hold) -> None:
    exporter = Exporter(cluster, "/dave", "dave")
    (exporter.root / "f").touch()
    exporter.start()
    assert "not supported" in run(f"flock -s {mount.path}/dave/f true 2>&1 || true")
    exporter.stop()
