"""Servers, mounts and clients of the released build meet this build. The released build comes from the git history."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from dfslib.version import FORMAT_VERSION, PROTOCOL_VERSION, VERSION
from tests.cluster.harness.real_cluster import ROOT, wait_until
from tests.deadline import DEADLINE_S
from tests.fixtures.old_builds import RELEASED, check_out_or_skip, environment_of, run_cli
from tests.fixtures.stored import RECIPES, unpacked

OLD_CLIENT = """
import sys
from dfslib.version import VERSION
from http_client import HttpNameNode

assert VERSION == sys.argv[3]
with HttpNameNode(sys.argv[1], token=sys.argv[2]) as dfs:
    large = bytes(range(256)) * 4000
    dfs.makedirs("/old/client")
    dfs.tee("/old/small", b"small")
    dfs.tee("/old/large", large)
    dfs.append("/old/small", b" and more")
    dfs.rename("/old/small", "/old/renamed")
    dfs.setxattr("/old/large", "user.note", b"note")
    files = {"/old/renamed": b"small and more", "/old/large": large}
    assert dict(dfs.read_many(files)) == files
    assert dfs.cat("/old/large", start=256, end=512) == large[:256]
    assert dfs.getxattr("/old/large", "user.note") == b"note"
    assert [entry.name for entry in dfs.ls("/old")] == ["client", "large", "renamed"]
    assert dfs.stat("/docs/medium").size == 100_000
    dfs.rm("/old", recursive=True)
    assert not dfs.exists("/old")
    assert [node.state for node in dfs.status().nodes] == ["alive"] * 3
    assert len(dfs.datanodes()) == 3 and dfs.mounts() == [] and len(dfs.tokens()) == int(sys.argv[4])
    print(dfs.upgrade_status().version)
"""


@pytest.fixture(scope="session")
def released(tmp_path_factory):
    return check_out_or_skip(RELEASED, tmp_path_factory.mktemp("released"))


@pytest.fixture
def last_build(name, tmp_path):
    """The build that last ran the stored cluster `name`."""
    return check_out_or_skip(RECIPES[name].last_run_by, tmp_path / "previous")


def update(server):
    """Replace one process with this build. The log then has only the lines of the new process."""
    if server.running():
        server.stop()
    server.log.write_bytes(b"")
    server.sources = ROOT
    server.start()


def refusals(log):
    """The lines of a log that name this protocol version and an older one."""
    return [
        line
        for line in log.read_text().splitlines()
        if PROTOCOL_VERSION in (named := {int(number) for number in re.findall(r"protocols? (\d+)", line)})
        and min(named) < PROTOCOL_VERSION
    ]


def is_healthy_for_docker(server):
    check = [sys.executable, "-I", "-S", ROOT / "dfslib/runtime/healthcheck.py"]
    return subprocess.run(check, env=server.env, capture_output=True, timeout=DEADLINE_S).returncode == 0


def versions(cluster):
    with cluster.client() as dfs:
        status = dfs.upgrade_status()
    return [status.version, *(node.version for node in status.nodes)]


@pytest.mark.parametrize(("name", "namenode_at"), [*(("format10", n) for n in range(4)), ("format6", 0), ("level1", 0)])
def test_servers_updated_in_any_order_converge(name, namenode_at, last_build, tmp_path):
    """The namenode is updated after `namenode_at` datanodes. From 0.2.0 it must be the first."""
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start(last_build)
        with cluster.client() as dfs:
            dfs.tee("/before", b"the last write of the released build")
        order = [*cluster.datanodes]
        order.insert(namenode_at, cluster.namenode)
        for server in order:
            update(server)
            # Swarm updates the next task only when this one is healthy.
            wait_until(lambda: is_healthy_for_docker(server), f"{server.name} is healthy", pause_s=0.3)  # noqa: B023
            for datanode in cluster.datanodes:
                if datanode.sources != cluster.namenode.sources:
                    wait_until(lambda: refusals(datanode.log), f"{datanode.name} logs both versions")  # noqa: B023
            assert all(one.running() for one in cluster.servers)

        cluster.wait_serving()
        assert versions(cluster) == [VERSION] * 4
        assert cluster.differences() == []
        assert cluster.read("/before") == b"the last write of the released build"
        cluster.wait_healthy()


@contextlib.contextmanager
def one_datanode_refused(released, folder):
    """An updated cluster whose last datanode runs the released build and has been refused for longer than
    `DFS_DEAD_AFTER`. Some blocks have one of their two replicas on it."""
    with unpacked("format10", "stopped", folder) as cluster:
        cluster.start(released)
        with cluster.client() as dfs:
            for number in range(20):
                dfs.tee(f"/spread-{number}", os.urandom(70_000), replication=2)
        cluster.wait_healthy()
        cluster.namenode.env |= {"DFS_SUSPECT_AFTER": "2", "DFS_DEAD_AFTER": "3"}
        cluster.namenode.stop()
        for server in cluster.servers[:-1]:
            update(server)
        cluster.wait_serving(datanodes=2)
        since_s = cluster.status()["uptime_s"]
        wait_until(lambda: cluster.status()["uptime_s"] > since_s + 9, "three times DFS_DEAD_AFTER", pause_s=0.3)
        yield cluster


def test_nothing_is_copied_while_a_datanode_is_refused(released, tmp_path):
    with one_datanode_refused(released, tmp_path) as cluster:
        assert refusals(cluster.namenode.log)
        assert "0.3.0" in run_cli(ROOT, cluster.url, "upgrade", "status", token=cluster.token).stdout
        repair = cluster.status()["repair"]
        assert (repair["running"], repair["done"]) == (0, 0)

        update(cluster.datanodes[-1])
        cluster.wait_serving()
        cluster.wait_healthy()
        assert cluster.status()["repair"]["done"] == 0


def test_repair_resumes_when_the_refused_datanode_is_gone(released, tmp_path):
    with one_datanode_refused(released, tmp_path) as cluster:
        cluster.datanodes[-1].kill()
        wait_until(lambda: cluster.status()["repair"]["done"] > 0, "its blocks are copied", 2 * DEADLINE_S, 0.3)
        assert cluster.differences() == []


@pytest.mark.parametrize("name", ["format10-raft", "level1-raft"])
@pytest.mark.parametrize("leader_first", [True, False], ids=["leader first", "leader last"])
def test_a_raft_group_is_updated_member_by_member(name, leader_first, last_build, tmp_path):
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start(last_build)
        cluster.wait_all_ready()
        leader = cluster.leader()
        first, second, third = sorted(cluster.namenodes, key=lambda one: one is leader, reverse=leader_first)

        update(first)
        names_protocol = name == "format10-raft"  # members of 0.2.0 do not send their protocol version
        if names_protocol:
            wait_until(lambda: refusals(first.log), "the updated member logs both versions")
        cluster.url = second.url
        cluster.wait_serving()
        assert cluster.call("PUT", "/fs/meanwhile", b"by the old majority").status == 201

        update(second)
        for datanode in cluster.datanodes:
            update(datanode)
        cluster.url = first.url
        if names_protocol:
            wait_until(lambda: refusals(second.log), "the old member is refused")
        cluster.wait_serving()
        assert cluster.read("/meanwhile") == b"by the old majority"
        assert third.running()

        update(third)
        cluster.wait_all_ready()
        first.kill()
        cluster.url = third.url
        cluster.wait_serving()
        assert cluster.differences() == []
        assert cluster.read("/meanwhile") == b"by the old majority"
        cluster.wait_healthy()


@pytest.mark.database
@pytest.mark.parametrize("name", ["format10-redis", "format10-postgres", "level1-redis"])
@pytest.mark.parametrize("leader_first", [True, False], ids=["leader first", "leader last"])
def test_namenodes_on_a_database_are_updated_one_by_one(name, leader_first, last_build, tmp_path):
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start(last_build)
        cluster.wait_all_ready()
        leader = cluster.leader()
        first, second = sorted(cluster.namenodes, key=lambda one: one is leader, reverse=leader_first)
        first.stop()
        cluster.url = second.url
        cluster.wait_serving()
        update(first)
        assert cluster.call("PUT", "/fs/meanwhile", b"by the old leader").status == 201

        for server in (second, *cluster.datanodes):
            update(server)
        cluster.wait_serving()
        cluster.wait_all_ready()
        assert cluster.differences() == []
        assert cluster.read("/meanwhile") == b"by the old leader"
        cluster.wait_healthy()


@pytest.mark.parametrize(
    "name",
    [
        "format7",
        "format7-raft",
        pytest.param("format7-redis", marks=pytest.mark.database),
        pytest.param("format7-postgres", marks=pytest.mark.database),
        "format8",
        "format8-raft",
        pytest.param("format8-redis", marks=pytest.mark.database),
        pytest.param("format8-postgres", marks=pytest.mark.database),
        "format9",
        "format9-raft",
        pytest.param("format9-redis", marks=pytest.mark.database),
        pytest.param("format9-postgres", marks=pytest.mark.database),
    ],
)
@pytest.mark.parametrize("order", ["leader first", "datanodes first"])
def test_an_update_from_an_older_format_converges(name, order, last_build, tmp_path):
    """Builds of two formats share a cluster. A namenode that exits is restarted with its build, as Swarm would."""
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start(last_build)
        cluster.wait_all_ready()
        leader = cluster.leader()
        servers = [leader, *(one for one in cluster.servers if one is not leader)]
        for server in servers if order == "leader first" else servers[::-1]:
            update(server)
            wait_until(lambda: is_healthy_for_docker(server), f"{server.name} is healthy", pause_s=0.3)  # noqa: B023
            for namenode in cluster.namenodes:
                if not namenode.running():
                    assert namenode.sources != ROOT
                    namenode.start()

        cluster.wait_all_ready()
        cluster.wait_serving()
        with cluster.client() as dfs:
            dfs.tee("/after", b"after" * 20_000)
        assert cluster.call("GET", "/cluster/upgrade").json()["level"] == FORMAT_VERSION
        cluster.kill()
        cluster.start()
        assert cluster.status()["metadata"]["restored_until"] is None
        assert cluster.differences() == []
        assert cluster.read("/after") == b"after" * 20_000
        assert not list(tmp_path.glob("namenode*/damaged-*"))
        cluster.wait_healthy()


@pytest.mark.database
def test_an_old_namenode_cannot_take_over_a_migrated_database(released, tmp_path):
    with unpacked("format10-redis", "stopped", tmp_path) as cluster:
        new, old = cluster.namenodes
        for server in (new, *cluster.datanodes):
            server.start()
        cluster.wait_serving()
        assert cluster.call("PUT", "/fs/migrated", b"by this build").status == 201
        new.stop()
        old.sources = released
        old.start()
        wait_until(lambda: not old.running() or f"level {FORMAT_VERSION}" in old.log.read_text(), "it gives up")

        update(old)
        cluster.start()
        cluster.wait_all_ready()
        assert cluster.differences() == []
        assert cluster.read("/migrated") == b"by this build"


@contextlib.contextmanager
def old_mount(released, cluster, path):
    """Yields the process of a mount and its log."""
    path.mkdir()
    log = path.with_suffix(".log")
    env = environment_of(released, DFS_TOKEN=cluster.token, DFS_LOCAL_SOCKET="off")
    with log.open("wb") as output:
        command = [sys.executable, released / "dfs.py", "-f", path, cluster.url]
        process = subprocess.Popen(command, env=env, stdout=output, stderr=output)
    try:
        yield process, log
    finally:
        process.kill()
        process.wait()
        subprocess.run(["umount", "--lazy", path], capture_output=True, check=False)


@pytest.mark.skipif(os.geteuid() != 0 or not Path("/dev/fuse").exists(), reason="needs root and /dev/fuse")
def test_an_old_mount_is_refused_and_keeps_retrying(released, tmp_path):
    with unpacked("format10", "stopped", tmp_path) as cluster:
        cluster.start(released)
        with old_mount(released, cluster, tmp_path / "mounted") as (process, log):
            wait_until(lambda: " mounted mountpoint=" in log.read_text(), "it is mounted")
            subprocess.run(["sh", "-c", "echo closed > written"], cwd=tmp_path / "mounted", check=True)
            for server in cluster.servers:
                update(server)
            cluster.wait_serving()
            wait_until(lambda: refusals(log), "the mount logs both versions")
            assert cluster.read("/written") == b"closed\n"

            with old_mount(released, cluster, tmp_path / "late") as (late, late_log):
                assert late.wait(DEADLINE_S) != 0
                assert refusals(late_log)
            assert process.poll() is None


@pytest.mark.parametrize(("name", "version", "tokens"), [("format6", "0.2.0", "2"), ("format10", "0.3.0", "4")])
def test_the_released_client_package_works_over_http(name, version, tokens, last_build, tmp_path):
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start()
        done = subprocess.run(
            [sys.executable, "-c", OLD_CLIENT, cluster.url, cluster.token, version, tokens],
            env=environment_of(last_build),
            cwd=last_build,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
        assert (done.stdout, done.stderr) == (f"{VERSION}\n", "")


@pytest.mark.parametrize("name", ["format6", "format10"])
def test_the_released_commands_work_over_http(name, last_build, tmp_path):
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start()
        cluster.wait_healthy()

        def dfs(*arguments):
            done = run_cli(last_build, cluster.url, *arguments, token=cluster.token)
            assert done.returncode == 0, (arguments, done.stderr)
            return done.stdout

        status = dfs("status")
        assert "3 of 3 datanodes alive" in status
        assert "finalize" not in status
        assert json.loads(dfs("fsck", "--json"))["healthy"]
        assert VERSION in dfs("upgrade", "status")
        assert dfs("node", "ls").count("127.0.0.1") >= 3
        assert dfs("ls", "/docs").split() == ["large", "medium"]
        dfs("get", "-r", "/docs", tmp_path / "docs")
        dfs("put", "-r", tmp_path / "docs", "/uploaded")
        assert cluster.read("/uploaded/large") == cluster.read("/docs/large")

        dfs("backup", tmp_path / "by-cron")
        cluster.stop()
        cluster.restore(tmp_path / "by-cron")
        assert cluster.differences() == []


@pytest.mark.parametrize("name", ["format10", "level1"])
def test_the_released_build_refuses_migrated_folders(name, last_build, tmp_path):
    with unpacked(name, "stopped", tmp_path) as cluster:
        cluster.start()
        assert cluster.call("PUT", "/fs/migrated", b"by this build").status == 201
        cluster.kill()
        for server in cluster.servers:
            server.sources = last_build
            server.start()
        assert [server.process.wait(DEADLINE_S) for server in cluster.servers] == [1] * 4

        cluster.start()
        assert cluster.status()["metadata"]["restored_until"] is None
        assert cluster.differences() == []
        assert cluster.read("/migrated") == b"by this build"
