"""Most namenodes of a group are lost for good: one goes on alone by an operator's word, and the others never again."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import ROOT, Server, wait_until
from tests.deadline import DEADLINE_S


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    made = Group(tmp_path, datanodes=1)
    try:
        made.start()
        yield made
    finally:
        made.stop()
        print(made.logs())


def dfs(server: Server, *arguments: str) -> subprocess.CompletedProcess[str]:
    """A namenode that does not lead any more begins anew, and is not reached for a moment."""
    command = [sys.executable, str(ROOT / "dfs.py"), "--url", server.url, *arguments]

    said: list[subprocess.CompletedProcess[str]] = []

    def is_reached() -> bool:
        said.append(subprocess.run(command, capture_output=True, text=True, check=False, timeout=2 * DEADLINE_S))
        return "cannot reach" not in said[-1].stderr

    wait_until(is_reached, "the namenode answers")
    return said[-1]


def test_one_goes_on_alone_and_those_of_before_never_come_back(group: Group) -> None:
    with group.client() as client:
        client.tee("/kept", b"by each of them")
        wait_until(lambda: all(one.lag == 0 for one in client.namenodes()), "all have it, and not only most")
    left = group.follower()
    refused = dfs(left, "namenode", "open", "--force", "--yes")
    assert "already open" in refused.stdout, refused  # somebody leads
    lost = [server for server in group.namenodes if server is not left]
    for server in lost:
        server.kill()

    told = dfs(left, "namenode", "open")
    assert told.returncode == 1
    for server in lost:
        assert f"{server.url}/ does not answer" in told.stderr
    assert "others may have acknowledged later ones" in told.stderr
    asked, page = f"{left.url}/cluster/open?force=true", {"Origin": "https://evil.example"}
    assert requests.post(asked, headers=page, timeout=DEADLINE_S).status_code == 403
    opened = dfs(left, "namenode", "open", "--force", "--yes")
    assert "dfs release" in opened.stdout, opened
    assert "a page of another site" in left.log.read_text()
    assert "dfs.audit administration who=anybody method=POST path='/cluster/open?force=true'" in left.log.read_text()
    with group.client(left) as client:
        assert client.cat("/kept") == b"by each of them"
        client.tee("/alone", b"")
        assert [one.url for one in client.namenodes()] == [f"{left.url}/"]

    for server in lost:  # together they were most of the group
        server.start()
    wait_until(lambda: not any(server.running() for server in lost), "they have heard that they were given up")
    for server in lost:
        assert "to add it again, empty its folder" in server.log.read_text()
    lost[0].start()
    wait_until(lambda: not lost[0].running(), "it is refused at its start")
    shutil.rmtree(lost[0].env["DFS_DB_PATH"])
    lost[0].start()
    with group.client(left) as client:
        number = int(lost[0].env["DFS_NODE_ID"])
        wait_until(lambda: "dfs namenode add" in lost[0].log.read_text(), "it waits to be added")
        client.add_namenode(number, f"127.0.0.1:{lost[0].port}")
        wait_until(lambda: "follower" in [one.role for one in client.namenodes()], "it belongs to the new group")
        # The leader may have ended while it brought the small file to the datanode. Then its block is found there.
        assert {entry.name for entry in client.ls("/")} - {"lost+found"} == {"kept", "alone"}
        if client.exists("/lost+found"):
            assert {client.cat(entry.path) for entry in client.ls("/lost+found")} == {b"by each of them"}
