"""A network of the test's own: each server in a namespace, all on one bridge, any of them cut off at will.

Cut off as by a broken switch: packets vanish, and nobody is told. Needs root, iproute2 and nftables.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal

from tests.cluster.harness.real_cluster import Cluster, Server

AVAILABLE = os.geteuid() == 0 and shutil.which("ip") is not None and shutil.which("nft") is not None
_NAMESPACES = Path("/run/netns")
_CHAINS = {
    "in": "chain in { type filter hook input priority 0; iif lo accept; ip saddr { PEERS } drop; }",
    "out": "chain out { type filter hook output priority 0; oif lo accept; ip daddr { PEERS } drop; }",
}
Ways = Sequence[Literal["in", "out"]]


class Network:
    """Made for servers before they start, which get other addresses; `close` removes all of it. The bridge has a
    namespace of its own, so that no rules of the machine's apply to what crosses it."""

    def __init__(self, servers: Sequence[Server]) -> None:
        self._reservation, number = _reserve_number()
        self._tag = f"dfs{number}-"
        self._switch = f"{self._tag}switch"
        self._own = f"{self._tag}own"
        subnet = f"10.98.{number}"
        self._names: dict[str, str] = {}
        self._remove()  # what is left of one that was killed
        try:
            _run("ip", "netns", "add", self._switch)
            _run("ip", "-n", self._switch, "link", "add", "bridge", "type", "bridge")
            _run("ip", "-n", self._switch, "link", "set", "bridge", "up")
            _run("ip", "link", "add", self._own, "type", "veth", "peer", "name", "port1", "netns", self._switch)
            self._plug("port1")
            _run("ip", "addr", "add", f"{subnet}.1/24", "dev", self._own)
            _run("ip", "link", "set", self._own, "up")
            for number, server in enumerate(servers, 2):
                self._add(server, number, f"{subnet}.{number}")
        except BaseException:
            self.close()
            raise

    def cut(self, server: Server, peers: Sequence[Server] = (), ways: Ways = ("in", "out")) -> Callable[[], None]:
        """Take a server off the network, or off these peers alone; what is returned brings it back. `ways`: of what it
        is sent, what it sends, or both."""
        name = self._names[server.name]
        places = ", ".join(peer.env["DFS_HOST"] for peer in peers) or "0.0.0.0/0"
        rules = "\n".join(_CHAINS[way].replace("PEERS", places) for way in ways)
        _run("ip", "netns", "exec", name, "nft", "-f", "-", text=f"table inet cut {{\n{rules}\n}}")
        return lambda: _run("ip", "netns", "exec", name, "nft", "delete", "table", "inet", "cut")

    def hide(self, server: Server) -> None:
        """As behind NAT: it gets nothing but answers on the connections that it has made."""
        rule = "chain in { type filter hook input priority 0; iif lo accept; tcp flags & (syn | ack) == syn drop; }"
        _run("ip", "netns", "exec", self._names[server.name], "nft", "-f", "-", text=f"table inet nat {{\n{rule}\n}}")

    def close(self) -> None:
        self._remove()
        self._reservation.close()

    def _remove(self) -> None:
        for path in _NAMESPACES.glob(f"{self._tag}*"):
            _run("ip", "netns", "delete", path.name)
        subprocess.run(["ip", "link", "delete", self._own], check=False, capture_output=True)  # gone with its peer

    def _add(self, server: Server, number: int, address: str) -> None:
        name, port = f"{self._tag}{number}", f"port{number}"
        _run("ip", "netns", "add", name)
        self._names[server.name] = name
        _run("ip", "-n", name, "link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", self._switch)
        self._plug(port)
        _run("ip", "-n", name, "addr", "add", f"{address}/24", "dev", "eth0")
        _run("ip", "-n", name, "link", "set", "eth0", "up")
        _run("ip", "-n", name, "link", "set", "lo", "up")
        server.env["DFS_HOST"] = address
        server.env.setdefault("DFS_AUTH", "open")
        server.env.setdefault("DFS_JOIN", "open")
        # `ip netns exec` would give it a copy of all mounts, and keep the disks of others from being unmounted.
        server.command_prefix = ["nsenter", f"--net={_NAMESPACES / name}"]

    def _plug(self, port: str) -> None:
        _run("ip", "-n", self._switch, "link", "set", port, "master", "bridge", "up")


def _reserve_number() -> tuple[socket.socket, int]:
    """A number that no other network on this machine has, for as long as the socket is open."""
    for number in range(1, 255):
        held = socket.socket(socket.AF_UNIX)
        try:
            held.bind(f"\0dfs-test-network-{number}")
        except OSError:
            held.close()
            continue
        return held, number
    raise RuntimeError("254 networks of tests are in use on this machine: is something left over?")


def _run(*command: str, text: str | None = None) -> None:
    subprocess.run(command, input=text, text=True, check=True, capture_output=True)


def networked(folder: Path, **settings: str) -> tuple[Cluster, Network]:
    """A cluster of three datanodes, each of its servers in a namespace; not started."""
    cluster = Cluster(folder, 3, **settings)
    return cluster, connect(cluster)


def connect(cluster: Cluster) -> Network:
    """Have the servers of a cluster in a network of their own."""
    network = Network(cluster.servers)
    cluster.url = f"{cluster.namenode.url}/"
    for server in cluster.datanodes:
        server.env["DFS_NAMENODE_URL"] = cluster.url
    return network
