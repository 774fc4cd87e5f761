"""Three namenodes of a group, and datanodes, for tests that end any of them."""

from __future__ import annotations

import contextlib
from pathlib import Path

import requests

from dfslib.client.namenode import HttpNameNode
from tests.cluster.harness.real_cluster import Server, free_ports, wait_until
from tests.deadline import DEADLINE_S


class Group:
    def __init__(
        self, folder: Path, namenodes: int = 3, datanodes: int = 0, log_url: str = "", **settings: str
    ) -> None:
        """`log_url`: of the database that they share; empty: they keep their log by Raft."""
        self.folder = folder
        ports = free_ports(namenodes + datanodes)
        common = {"DFS_HOST": "127.0.0.1", "DFS_STOP_TIMEOUT": "5"} | settings
        self.namenodes = [
            Server(
                f"namenode{number}",
                folder,
                common
                | {
                    "DFS_NODE_CLASS": "name_node.NameNode",
                    "DFS_DB_PATH": str(folder / f"namenode{number}"),
                    "DFS_PORT": str(port),
                }
                | ({"DFS_LOG_URL": log_url} if log_url else {"DFS_NODE_ID": str(number)}),
            )
            for number, port in enumerate(ports[:namenodes], 1)
        ]
        self.datanodes = [
            Server(
                f"data{number}",
                folder,
                common
                | {
                    "DFS_NODE_CLASS": "data_node.DataNode",
                    "DFS_FS_ROOT": str(folder / f"data{number}"),
                    "DFS_PORT": str(port),
                },
            )
            for number, port in enumerate(ports[namenodes:], 1)
        ]
        self.name_peers()

    def name_peers(self) -> None:
        """Tell each server where the namenodes are."""
        places = ",".join(f"{number}@{one.url.partition('://')[2]}" for number, one in enumerate(self.namenodes, 1))
        for server in self.namenodes:
            if "DFS_NODE_ID" in server.env:
                server.env["DFS_PEERS"] = places
        for server in self.datanodes:
            server.env["DFS_NAMENODE_URL"] = self.url

    @property
    def url(self) -> str:
        """Of all of them, as clients take it."""
        return ",".join(server.url for server in self.namenodes)

    @property
    def servers(self) -> list[Server]:
        return [*self.namenodes, *self.datanodes]

    def start(self) -> None:
        for server in self.servers:
            server.start()
        self.leader()
        self.wait_alive()

    def stop(self) -> None:
        for server in self.servers:
            if server.running():
                server.kill()

    def leader(self, other_than: Server | None = None) -> Server:
        """Who leads, once somebody does and answers."""
        found: list[Server] = []

        def leads() -> bool:
            found[:] = [one for one in self.namenodes if one is not other_than and one.running() and is_leading(one)]
            return len(found) == 1

        wait_until(leads, "one namenode leads")
        return found[0]

    def follower(self) -> Server:
        leader = self.leader()
        return next(server for server in self.namenodes if server is not leader and server.running())

    def wait_ready(self) -> None:
        """Until any one of them can be ended."""
        wait_until(lambda: all(map(is_ready, self.namenodes)), "all namenodes take part")

    def wait_alive(self) -> None:
        wanted = sum(datanode.running() for datanode in self.datanodes)

        def there() -> bool:
            with contextlib.suppress(requests.RequestException):
                nodes = (
                    requests.get(f"{self.leader().url}/cluster", timeout=5).json().get("nodes", [])
                )  # it may have been deposed
                return [node["state"] for node in nodes].count("alive") == wanted
            return False

        wait_until(there, f"{wanted} datanodes alive")

    def client(self, server: Server | None = None) -> HttpNameNode:
        """Of one member, or of all."""
        return HttpNameNode(self.url if server is None else server.url, timeout_s=DEADLINE_S)

    def logs(self) -> str:
        return "\n".join(
            f"== {server.name}\n{server.log.read_text()}" for server in self.servers if server.log.exists()
        )


def is_ready(server: Server) -> bool:
    with contextlib.suppress(requests.RequestException):
        return bool(requests.get(f"{server.url}/healthz?ready", timeout=5).ok)
    return False


def is_leading(server: Server) -> bool:
    """What another one has answered says so (`X-DFS-Leader`)."""
    try:
        answer = requests.get(f"{server.url}/cluster", timeout=5)
    except requests.RequestException:
        return False
    return bool(answer.status_code == 200 and "X-DFS-Leader" not in answer.headers)
