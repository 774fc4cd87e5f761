"""Compare requests with and without tokens, on two clusters of one datanode each."""

from __future__ import annotations

import os
import statistics
import tempfile
from pathlib import Path
from typing import Final, NamedTuple

from bench.load import Address, cpu_s, request, run
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import AT_ONCE, Cluster

_FILES: Final = 100
_SMALL: Final = 4096
_REQUESTS: Final = 500
_TURNS: Final = 21
_CLIENTS: Final = 4


class Client(NamedTuple):
    """A client of one cluster. `token` is empty if the cluster requires none."""

    name: str
    cluster: Cluster
    token: str = ""

    def measure(self, method: str) -> tuple[float, float]:
        """Return the requests per second, and the servers' CPU microseconds per request."""
        paths = [f"/fs/d/{number % _FILES}" for number in range(_REQUESTS)]
        messages = [request(method, path, token=self.token) for path in paths]
        processes = [server.pid for server in self.cluster.servers]
        before_s = cpu_s(*processes)
        seconds = run(Address.of(self.cluster.url), messages, _CLIENTS)
        return _REQUESTS / seconds, (cpu_s(*processes) - before_s) / _REQUESTS * 1e6


def fill(dfs: HttpNameNode) -> None:
    dfs.mkdir("/d")
    for number in range(_FILES):
        dfs.tee(f"/d/{number}", os.urandom(_SMALL))


def compare(what: str, method: str, clients: list[Client]) -> None:
    """Print each client's figures, with ratios to the first client's figures from the same turn."""
    turns = [[client.measure(method) for client in clients] for _ in range(_TURNS)]
    for number, client in enumerate(clients):
        rate = statistics.median(turn[number][0] for turn in turns)
        ratio = statistics.median(turn[number][0] / turn[0][0] for turn in turns)
        cpu_us = statistics.mean(turn[number][1] for turn in turns)
        cpu_ratio = statistics.mean(turn[0][1] for turn in turns) / cpu_us
        print(f"| {what}, {client.name} | {rate:,.0f} | {ratio:.2f} | {cpu_us:.0f} | {cpu_ratio:.2f} |", flush=True)


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path(__file__).parents[1]) as name:
        clusters = []
        try:
            for kind in ("open", "closed"):
                folder = Path(name) / kind
                folder.mkdir()
                clusters.append(Cluster(folder, 1, **AT_ONCE | {"DFS_MIN_REPLICAS": "1"}))
                clusters[-1].start()
            without, protected = clusters
            with HttpNameNode(without.url) as dfs:
                fill(dfs)
            with HttpNameNode(protected.url) as dfs:
                fill(dfs)
                dfs.chmod("/d", 0o755)
                bound = dfs.create_token("/d", rights="ro", uid=1000).token
                whole = dfs.create_token(rights="rw").token
            clients = [
                Client("no token", without),
                Client("an unscoped token", protected, whole),
                Client("a token for a directory and a user", protected, bound),
            ]
            compare("stat", "HEAD", clients)
            compare("GET 4 KiB", "GET", clients)
        finally:
            for cluster in clusters:
                cluster.stop()


if __name__ == "__main__":
    main()
