"""Volumes wait out an outage: no call fails because of it, and the programs that wait can still be killed."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.mount.programs.test_databases import COMMITTING, SERVERS, Embedded, Writer
from tests.mount.real_mount import run
from tests.suites import require

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="volumes are mounted by root")

OUTAGE_S = float(os.environ.get("DFS_TEST_OUTAGE", "12"))
"""Longer than the session's grace time here, and than a round of a read from dead datanodes."""

PREPARE = """
import mmap, os, signal, sys
signal.signal(signal.SIGALRM, lambda *_: None)
name, call = sys.argv[1:]
files = [os.open(f"{name}{number}", os.O_RDWR | os.O_CREAT) for number in range(30)]
f = files[0]
for one in files: os.write(one, bytes(4096)); os.fsync(one)
direct = os.open("cold", os.O_RDONLY | os.O_DIRECT)
print("ready", flush=True)
sys.stdin.readline()
for one in files: os.pwrite(one, b"kept", 0)
print("written", flush=True)
exec(call)
"""
CALLS = {
    "fsync": "os.fsync(f)",
    "close": "os.close(f)",
    "sleep": "signal.pause()",
    "exit": "os._exit(0)",
    "lookup": "os.stat('missing')",
    "lock": "import fcntl; fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB)",
    "direct": "os.preadv(direct, [mmap.mmap(-1, 1 << 20)], 0)",
}
MAPPING = """
import mmap, os, signal
f = os.open("sparse", os.O_RDWR | os.O_CREAT)
os.ftruncate(f, 24 << 20); os.fsync(f)
mapped = mmap.mmap(f, 0)
mapped[:] = b"m" * len(mapped)
print("ready", flush=True)
signal.pause()
"""
"""It dirties more pages than the write buffer takes."""
SIGNALLED = """
import ctypes, os, signal, sys
libc = ctypes.CDLL(None, use_errno=True)  # unlike Python's own calls, these are not repeated after EINTR
signal.signal(signal.SIGALRM, lambda *_: None)
f = os.open("f", os.O_WRONLY | os.O_CREAT)
print("ready", flush=True)
sys.stdin.readline()
signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
data = bytes(1 << 20)
print({libc.write(f, data, len(data)) for _ in range(40)}, libc.fsync(f), libc.close(f))
signal.setitimer(signal.ITIMER_REAL, 0)
"""


def volume_of(cluster, make_host, **options):
    with HttpNameNode(cluster.url) as dfs:
        dfs.create_volume("db", mode=0o777, **options)
    host = make_host(cluster.url)
    return host, host.mount("db")


def contained(path, code, *arguments):
    """Start a program as the first process of a new PID namespace, as in a container."""
    require("unshare")
    command = ["unshare", "--pid", "--fork", sys.executable, "-c", code, *arguments]
    process = subprocess.Popen(command, cwd=path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdout.readline() == "ready\n"
    return process


def child_of(process):
    return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())


def test_programs_can_be_killed_in_an_outage_and_their_data_stays(make_cluster, make_host):
    cluster = make_cluster(1)
    host, path = volume_of(cluster, make_host)
    run("head -c 2M /dev/urandom > cold; sync cold", path)
    programs = {name: contained(path, PREPARE, name, call) for name, call in CALLS.items()}
    children = {name: child_of(process) for name, process in programs.items()}
    for server in cluster.servers:
        server.kill()
    for process in programs.values():
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "written\n"
    for name in ("fsync", "close", "lookup", "lock", "direct"):
        wait_until(lambda name=name: is_waiting(children[name]), f"{name} waits")
        os.kill(children[name], signal.SIGALRM)  # this uses up the kernel's only INTERRUPT
    for name, process in programs.items():
        if name != "exit":
            assert process.poll() is None, name
            os.kill(children[name], signal.SIGKILL)
        process.communicate(timeout=DEADLINE_S)
    cluster.start()
    assert host.ask("stop", "db")
    path = host.mount("db")
    for name in CALLS:
        assert {(path / f"{name}{number}").read_bytes()[:4] for number in range(30)} == {b"kept"}, name


def test_a_program_with_dirty_mapped_pages_can_be_killed_in_an_outage(make_cluster, make_host):
    """The kernel writes them back before the process can exit, and the quota cannot be checked."""
    cluster = make_cluster(1)
    host, path = volume_of(cluster, make_host, size=1 << 30)
    process = contained(path, MAPPING)
    for server in cluster.servers:
        server.pause()
    os.kill(child_of(process), signal.SIGKILL)
    process.communicate(timeout=DEADLINE_S)
    for server in cluster.servers:
        server.resume()
    assert host.ask("stop", "db")
    assert (host.mount("db") / "sparse").read_bytes() == b"m" * (24 << 20)


def is_waiting(pid):
    return "fuse" in Path(f"/proc/{pid}/stack").read_text()


def test_harmless_signals_fail_no_call_that_waits(make_cluster, make_host):
    cluster = make_cluster(1)
    _, path = volume_of(cluster, make_host)
    process = contained(path, SIGNALLED)
    cluster.datanodes[0].kill()
    print(file=process.stdin, flush=True)
    time.sleep(2)  # many signals, and several checks of the caller, while the write buffer is full
    assert process.poll() is None
    cluster.datanodes[0].start()
    assert process.communicate(timeout=DEADLINE_S)[0] == f"{{{1 << 20}}} 0 0\n"
    assert (path / "f").stat().st_size == 40 << 20


def test_a_call_of_a_lost_session_is_repeated(make_cluster, make_host):
    cluster = make_cluster(1, DFS_SESSION_GRACE="2")
    host, path = volume_of(cluster, make_host)
    run("touch f; sync .", path)
    cluster.namenode.pause()
    program = subprocess.Popen(["stat", "-f", "."], cwd=path, stdout=subprocess.DEVNULL)
    wait_until(lambda: "connection ended" in host.log.read_text(), "the mount has sent the request, and given up")
    host.send(signal.SIGSTOP)
    cluster.namenode.kill()
    cluster.namenode.start()
    wait_until(lambda: not users(cluster), "the session expires")
    host.send(signal.SIGCONT)
    assert program.wait(DEADLINE_S) == 0
    assert "call delayed" in host.log.read_text()


@pytest.mark.parametrize("kind", ["postgres", "sqlite-wal"])
def test_a_database_waits_out_every_outage(kind, make_cluster, make_host):
    cluster = make_cluster(2, DFS_SESSION_GRACE="3")
    host, path = volume_of(cluster, make_host)
    database = SERVERS.get(kind, Embedded)(path / "database")
    try:
        with Writer(kind, database.place) as writer:
            for servers in ([cluster.namenode], cluster.datanodes, cluster.servers):
                writer.go_on(50)
                for server in servers:
                    server.kill()
                time.sleep(OUTAGE_S)
                for server in servers:
                    server.start()
            writer.go_on(50)
            host.send(signal.SIGSTOP)
            wait_until(lambda: not users(cluster), "the session expires")
            host.send(signal.SIGCONT)
            wait_until(lambda: "session lost" in host.log.read_text(), "the mount begins a new session")
            writer.go_on(200)
            last = writer.kill()
        there = run([sys.executable, str(COMMITTING), kind, database.place, "read"]).split()
        assert [int(number) for number in there] in (list(range(last + 1)), list(range(last + 2)))
        database.check()
    finally:
        database.kill()


def users(cluster):
    with HttpNameNode(cluster.url) as dfs:
        return dfs.volume("db").users
