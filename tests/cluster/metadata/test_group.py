"""Namenodes of a group: any of them answers, and the cluster goes on while most of them are there."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from http_client import AsyncNameNode, HttpNameNode
from tests.cluster.harness.group import Group, is_leading
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S

LARGE = bytes(range(256)) * 4096


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    made = Group(tmp_path, datanodes=2, DFS_STOP_TIMEOUT=str(DEADLINE_S))
    try:
        made.start()
        yield made
    finally:
        made.stop()
        print(made.logs())


def test_any_member_answers(group: Group) -> None:
    (group.folder / "large").write_bytes(LARGE)
    follower = group.follower()
    sent = subprocess.run(
        ["curl", "-sSf", "-T", str(group.folder / "large"), f"{follower.url}/fs/large"], check=False, timeout=DEADLINE_S
    )
    assert sent.returncode == 0
    for server in group.namenodes:
        with group.client(server) as dfs:
            assert dfs.cat("/large") == LARGE
            dfs.tee(f"/{server.name}", b"of " + server.name.encode())
    with group.client() as dfs:
        assert sorted(entry.name for entry in dfs.ls("/")) == ["large", "namenode1", "namenode2", "namenode3"]


@pytest.mark.smoke
def test_what_was_acknowledged_survives_each_leader(group: Group) -> None:
    written: dict[str, bytes] = {}
    for round_ in range(3):
        leader = group.leader()
        with group.client() as dfs:
            for number in range(10):
                path = f"/{round_}-{number}"
                dfs.tee(path, path.encode())
                written[path] = path.encode()
            leader.kill()
            dfs.tee(f"/after-{round_}", b"at once")
            written[f"/after-{round_}"] = b"at once"
            for path, content in written.items():
                assert dfs.cat(path) == content
        leader.start()
    for server in group.namenodes:
        with group.client(server) as dfs:
            assert {f"/{entry.name}": dfs.cat(f"/{entry.name}") for entry in dfs.ls("/")} == written


def test_a_leader_that_is_stopped_finishes_uploads_that_cannot_be_sent_again(group: Group) -> None:
    group.wait_ready()
    leader, follower = group.leader(), group.follower()
    with contextlib.ExitStack() as stack:
        uploads = {}
        for server in (leader, follower):
            command = ["curl", "-sSf", "-m", str(DEADLINE_S), "-T", "-", f"{server.url}/fs/{server.name}"]
            curl = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE))
            assert curl.stdin is not None
            uploads[curl] = curl.stdin
            curl.stdin.write(LARGE * 32)  # more than pipes and sockets hold: so the leader has begun
        assert leader.process is not None
        leader.process.send_signal(signal.SIGTERM)
        wait_until(lambda: "stopping" in leader.log.read_text(), "it has heard the signal")
        with group.client(follower) as dfs:
            dfs.tee("/meanwhile", b"short")
            assert is_leading(leader)
            for pipe in uploads.values():
                pipe.close()
            assert [curl.wait() for curl in uploads] == [0, 0]
            assert leader.process.wait(DEADLINE_S) == 0
            assert all(dfs.cat(f"/{server.name}") == LARGE * 32 for server in (leader, follower))


def test_an_emptied_member_is_a_stranger(group: Group) -> None:
    emptied = group.follower()
    emptied.kill()
    shutil.rmtree(emptied.env["DFS_DB_PATH"])
    emptied.start()
    wait_until(lambda: "dfs namenode add" in emptied.log.read_text(), "it says how it is taken in")
    with group.client() as dfs:
        dfs.tee("/goes-on", b"")
    leader = group.leader()
    other = next(server for server in group.namenodes if server not in (emptied, leader))
    for server in (other, leader):
        server.kill()
    for server in (other, leader):
        server.start()
    with group.client() as dfs:
        assert dfs.exists("/goes-on")


def test_a_folder_is_refused_under_another_number(group: Group) -> None:
    group.wait_ready()  # until then a folder may be nobody's
    _, second, third = group.namenodes
    for server in (second, third):
        server.kill()
    second.env["DFS_DB_PATH"] = third.env["DFS_DB_PATH"]
    second.start()
    wait_until(lambda: not second.running(), "it ends")
    assert "this folder belongs to namenode 3, not 2" in second.log.read_text()


def test_clients_with_all_addresses_leave_a_namenode_that_hangs(group: Group) -> None:
    """Long before their time is over: whether they wait for an answer, or for a body to be taken."""
    hanging = group.leader()
    urls = ",".join(server.url for server in sorted(group.namenodes, key=lambda server: server is not hanging))
    bodies = {"/short": b"short", "/long": LARGE * 32}

    def write(path: str) -> None:
        with HttpNameNode(urls, timeout_s=10 * DEADLINE_S) as dfs:
            dfs.tee(path, bodies[path])

    async def write_in_loop(path: str) -> None:
        async with AsyncNameNode(urls, timeout_s=10 * DEADLINE_S) as dfs:
            await dfs.tee(f"{path}-async", bodies[path])

    with ThreadPoolExecutor(4) as pool:
        hanging.pause()
        try:
            writes = [pool.submit(write, path) for path in bodies]
            writes += [pool.submit(asyncio.run, write_in_loop(path)) for path in bodies]
            for one in writes:
                one.result(DEADLINE_S)
        finally:
            hanging.resume()
    with group.client() as dfs:
        assert all(dfs.cat(path) == dfs.cat(f"{path}-async") == body for path, body in bodies.items())


def zero_the_pages(data: bytes) -> bytes:
    """LMDB meets them with the next commit."""
    return data[: 2 * 4096] + bytes(len(data) - 2 * 4096)


def change_names(data: bytes) -> bytes:
    """Nothing meets them but a check."""
    return data.replace(b"name-", b"eman-")


@pytest.mark.parametrize("harm", [zero_the_pages, change_names])
def test_a_damaged_store_is_taken_from_the_other_namenodes(group: Group, harm: Callable[[bytes], bytes]) -> None:
    """Also where that is found only as its namenode is to lead: copies on datanodes are older."""
    written = {f"/name-{number}": str(number).encode() for number in range(40)}
    with group.client() as dfs:
        for path, content in written.items():
            dfs.tee(path, content)
        damaged = group.follower()
        folder = Path(damaged.env["DFS_DB_PATH"])
        wait_until(lambda: b"name-39" in (folder / "data.mdb").read_bytes(), "it has what is to be harmed")
        changed = harm((folder / "data.mdb").read_bytes())
        with (folder / "data.mdb").open("r+b") as file:
            file.write(changed)

        def is_found_when_used() -> bool:
            with contextlib.suppress(OSError):  # it may have ended
                dfs.transfer_leadership(int(damaged.env["DFS_NODE_ID"]))
            dfs.tee("/after", b"")
            return any(folder.glob("damaged-*"))

        wait_until(is_found_when_used, "the store is set aside")
        written["/after"] = b""
        group.wait_ready()
        dfs.transfer_leadership(int(damaged.env["DFS_NODE_ID"]))
        assert {f"/{entry.name}": dfs.cat(f"/{entry.name}") for entry in dfs.ls("/")} == written
