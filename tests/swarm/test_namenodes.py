"""Three namenodes as a stack, on one host: the one that was alone is the first of them, and no call fails while one of
them is killed, or is updated."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import free_ports, wait_until
from tests.swarm import engine
from tests.swarm.compose import OVERLAYS
from tests.swarm.stack import INSIDE, Stack, load

_ONE_HOST = INSIDE.with_name("one_host.yml")
_SERVICES = ("name", "name2", "name3")
_INSIDE_URL = ",".join(f"http://{service}:8180/" for service in _SERVICES)
_WRITE = """
from http_client import HttpNameNode
with HttpNameNode("http://name:8180/") as dfs:
    dfs.tee("/before", bytes(range(256)) * 5000)
"""
_READ = """
import sys
from http_client import HttpNameNode
for url in sys.argv[1].split(","):
    with HttpNameNode(url) as dfs:
        assert dfs.cat("/before") == bytes(range(256)) * 5000
"""


class Group(Stack):
    """Each of its namenodes asks for a host with another label."""

    folder: Path

    def sources(self) -> list[str | Path]:
        relaxed = self.folder / "namenodes.yml"
        text = OVERLAYS["namenodes"].read_text()
        relaxed.write_text(re.sub(r", node\.labels\.dfs\.namenode == \d", "", text))
        return [relaxed if word == OVERLAYS["namenodes"] else word for word in super().sources()]

    @property
    def urls(self) -> str:
        """Of all namenodes, as clients on this host take them."""
        return ",".join(f"localhost:{self.env[port]}" for port in ("NAME_PORT", "NAME2_PORT", "NAME3_PORT"))

    def leader(self) -> str:
        """Its service, once all follow it and lack nothing."""
        with HttpNameNode(self.urls, token=self.token) as dfs:

            def are_together() -> bool:
                members = dfs.namenodes()
                return len(members) == 3 and all(one.lag == 0 for one in members)

            wait_until(are_together, "three namenodes have the same", pause_s=0.3)
            (leader,) = [one for one in dfs.namenodes() if one.role == "leader"]
        assert leader.id is not None
        return _SERVICES[leader.id - 1]


@pytest.fixture
def group(on_swarm: str, tmp_path: Path) -> Iterator[Group]:
    """One namenode, with a file."""
    secret = tmp_path / "dfs.secret"
    secret.write_text("a secret of this test, and of no other one\n")
    name2, name3 = free_ports(2)
    made = Group(
        "dfs-group",
        on_swarm,
        ["host-ports", "replicas", "secret", INSIDE],
        DATA_PORT="0",
        DATA_REPLICAS="2",
        DFS_SECRET=str(secret),
        NAME2_PORT=str(name2),
        NAME3_PORT=str(name3),
    )
    made.folder = tmp_path
    try:
        made.deploy(2)
        made.python(_WRITE)
        yield made
    except BaseException:
        print(made.logs())
        raise
    finally:
        made.remove(volumes=True)


def test_one_becomes_three_and_goes_on_while_any_of_them_ends(group: Group, monkeypatch) -> None:
    group.overlays = ["host-ports", "replicas", "namenodes", _ONE_HOST, INSIDE]
    group.deploy(2)
    for service in ("name", "data"):  # else swarm takes the kill for a failed update, and goes back to one namenode
        group.wait_updated(service)
    leader = group.leader()
    group.python(_READ, _INSIDE_URL)
    with load(group, url=_INSIDE_URL):
        group.kill(leader)
        leader = group.leader()
        group.update(leader, engine.derive("next", "LABEL version=next"))
        group.leader()
    monkeypatch.setenv("DOCKER_HOST", engine.variables()["DOCKER_HOST"])
    with HttpNameNode(group.urls) as dfs:  # gets a token for all three from the engine
        assert dfs.fsck().healthy
