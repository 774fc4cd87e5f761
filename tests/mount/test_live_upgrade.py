"""Mounts and servers of this build keep working while the cluster is upgraded to a stand-in for the next release."""

import os
import signal
import subprocess
import sys

import pytest
import requests

from dfslib.client.namenode import HttpNameNode
from dfslib.version import VERSION
from tests.cluster.harness.group import Group, is_leading
from tests.cluster.harness.next_release import NEXT_FORMAT, NEXT_VERSION, make_next_release
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.mount.programs.test_databases import COMMITTING, PostgreSql, Writer
from tests.mount.real_mount import attempt, run

HOLDER = """
import fcntl, os, sys
os.mkdir("work")
locked = open("locked", "w")
fcntl.lockf(locked, fcntl.LOCK_EX)
nameless = open("nameless", "w+b", buffering=0)
nameless.write(b"n" * 300_000)
os.fsync(nameless.fileno())
os.unlink("nameless")
large = open("large", "wb", buffering=0)
for number in range(100):
    with open(f"work/{number}", "w") as file:
        file.write("before")
print(flush=True)
sys.stdin.readline()
large.write(b"l" * 3_000_000)
print(flush=True)
for number in range(100):
    os.rename(f"work/{number}", f"work/renamed-{number}")
sys.stdin.readline()
large.close()
os.fsync(os.open("work", os.O_RDONLY))
print(os.pread(nameless.fileno(), 1 << 20, 0).count(b"n"))
"""
TRY_LOCK = "import fcntl; fcntl.lockf(open('locked', 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)"


@pytest.fixture(scope="module")
def next_release(tmp_path_factory):
    return make_next_release(tmp_path_factory.mktemp("next"))


def update(server, sources):
    assert server.stop() == 0
    server.sources = sources
    server.start()
    wait_until(lambda: answers(server, "healthz?ready"), f"{server.name} is ready", pause_s=0.1)


def answers(server, route):
    try:
        return requests.get(f"{server.url}/{route}", timeout=DEADLINE_S).ok
    except requests.ConnectionError:
        return False


@pytest.mark.parametrize("namenode_at", [0, 2])
def test_database_on_an_old_mount_only_pauses(make_cluster, make_host, next_release, namenode_at):
    cluster = make_cluster(2)
    with HttpNameNode(cluster.url) as dfs:
        dfs.create_volume("db", mode=0o777)
    host = make_host(cluster.url)
    database = PostgreSql(host.mount("db") / "database")
    order = [*cluster.datanodes]
    order.insert(namenode_at, cluster.namenode)
    try:
        with Writer("postgres", database.place) as writer:
            for server in order:
                writer.go_on(50)
                update(server, next_release)
            run(["psql", database.place, "-c", "checkpoint"])
            writer.go_on(200)
            last = writer.kill()
        there = run([sys.executable, str(COMMITTING), "postgres", database.place, "read"]).split()
        assert [int(number) for number in there] in (list(range(last + 1)), list(range(last + 2)))
        database.check()
    finally:
        database.kill()
    assert f"metadata migrated format={NEXT_FORMAT}" in cluster.namenode.log.read_text()
    assert not {"undecodable", "lost", "ERROR"} & set(host.log.read_text().split())
    lines = run([sys.executable, str(ROOT / "dfs.py"), "--url", cluster.url, "upgrade", "status"]).splitlines()
    assert [line.split()[-3:] for line in lines if line.endswith("old")] == [[VERSION, "connected,", "old"]]
    assert sum(NEXT_VERSION in line for line in lines) == 3
    cluster.wait_healthy()


def test_locks_claims_open_files_and_unflushed_changes_survive(make_cluster, make_host, make_mount, next_release):
    cluster = make_cluster(2)
    with HttpNameNode(cluster.url) as dfs:
        dfs.create_volume("db")
    host = make_host(cluster.url)
    command = [sys.executable, "-c", HOLDER]
    with subprocess.Popen(command, cwd=host.mount("db"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout.readline() == b"\n"
            for server in cluster.servers:
                server.kill()
                server.sources = next_release
            os.write(holder.stdin.fileno(), b"\n")
            for server in cluster.servers:
                server.start()
            assert holder.stdout.readline() == b"\n"
            cluster.wait_alive()
            with pytest.raises(Exception, match="in use on"):
                make_host(cluster.url).mount("db")
            seen = make_mount(cluster.url).path / "volumes/db"
            assert "BlockingIOError" in attempt([sys.executable, "-c", TRY_LOCK], seen).stderr
            assert holder.communicate(b"\n", DEADLINE_S)[0] == b"300000\n"
        finally:
            holder.kill()
    assert run("cat work/renamed-* | wc -c; ls work | wc -l; tr -dc l < large | wc -c", seen).split() == [
        "600",
        "100",
        "3000000",
    ]
    assert not {"undecodable", "lost", "ERROR"} & set(host.log.read_text().split())


def test_new_mount_works_with_old_servers(cluster, make_mount, next_release):
    mount = make_mount(cluster.url)
    mount.stop()
    mount.sources = next_release
    mount.start()
    run("mkdir new; head -c 3M /dev/urandom > new/f; sync new/f; mv new/f new/g; sync new", mount.path)
    with HttpNameNode(cluster.url) as dfs:
        assert dfs.cat("/new/g") == (mount.path / "new/g").read_bytes()
    assert "connection ended" not in mount.log.read_text()


def test_old_member_of_a_group_never_serves_a_migrated_store(tmp_path, make_mount, next_release):
    group = Group(tmp_path, datanodes=1)
    try:
        group.start()
        group.wait_ready()
        mount = make_mount(group.url, "-o", "hard")
        first = group.follower()
        update(first, next_release)
        old = [server for server in group.namenodes if server is not first]
        for round in range(20):
            run(f"echo {round} >> log; sync log", mount.path)
            if (leader := group.leader()) is first:
                break
            update(leader, ROOT)
            group.wait_ready()
        assert "metadata migrated" in first.log.read_text()
        first.process.send_signal(signal.SIGKILL)
        wait_until(lambda: any("reads formats up to" in one.log.read_text() for one in old), "an old member refuses")
        assert not any(map(is_leading, old))
        first.process.wait(DEADLINE_S)
        first.start()
        run("echo resumed > other; sync other", mount.path)
        assert group.leader() is first
        assert [one.process.poll() for one in old] == [None, None]

        update(old[0], next_release)
        group.wait_ready()
        for _ in range(3):  # whichever member is elected, the updated one that is left takes over
            (leader := group.leader()).kill()
            run("echo after a failure > other; sync other", mount.path)
            leader.start()
            group.wait_ready()
        assert old[1].process.poll() is None
        for server in group.namenodes:
            server.kill()
            server.sources = next_release
            server.start()
        assert run("echo last >> log; sync log; cat log", mount.path).split() == [*map(str, range(round + 1)), "last"]
        assert "session lost" not in mount.log.read_text()
        mount.stop()
    finally:
        group.stop()
        print(group.logs())
