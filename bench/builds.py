"""`python -m bench.builds BEFORE AFTER`: what the commits between two builds cost a single namenode. The same requests
to a cluster of each, with three datanodes, in short turns."""

from __future__ import annotations

import argparse
import itertools
import statistics
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.load import Address, cpu_s, request, run
from tests.cluster.real_cluster import ROOT, Cluster

_REQUESTS: Final = 200
_TURNS: Final = 20
_ASKED: Final[dict[str, Callable[[int], bytes]]] = {
    "HEAD": lambda _: request("HEAD", "/fs/"),
    "mkdir": lambda number: request("POST", f"/fs/{number}?op=mkdir", b""),
    "PUT of 4 KiB": lambda number: request("PUT", f"/fs/{number}", bytes(4096)),
}
_numbers: Final = itertools.count()


def cluster_of(commit: str, folder: Path) -> Cluster:
    """Not started yet."""
    sources = folder / "sources"
    sources.mkdir(parents=True)
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "-x"], cwd=sources, input=archive, check=True)
    cluster = Cluster(folder, 3)
    for server in cluster.servers:
        server.sources = sources
    return cluster


def compare(what: str, clients: int, before: Cluster, after: Cluster) -> None:
    """Each turn is compared with the one beside it, and each build is first in every second one."""
    rates: dict[Cluster, list[float]] = {before: [], after: []}
    began_s = {cluster: cpu_s(cluster.namenode.pid) for cluster in rates}
    for turn in range(_TURNS):
        messages = [_ASKED[what](next(_numbers)) for _ in range(_REQUESTS)]
        for cluster in (before, after) if turn % 2 else (after, before):
            rates[cluster].append(_REQUESTS / run(Address.of(cluster.url), messages, clients))
    ratio = statistics.median(new / old for old, new in zip(rates[before], rates[after], strict=True))
    medians = [f"{statistics.median(found):,.0f}" for found in rates.values()]
    cpu_us = [f"{(cpu_s(one.namenode.pid) - began_s[one]) / _TURNS / _REQUESTS * 1e6:,.0f}" for one in rates]
    print("|", " | ".join([what, str(clients), *medians, f"{ratio:.2f}", *cpu_us]), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", help="a commit")
    parser.add_argument("after", help="a commit")
    commits = vars(parser.parse_args())
    with tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT) as folder, ExitStack() as stack:
        before, after = (cluster_of(commit, Path(folder) / name) for name, commit in commits.items())
        for cluster in (before, after):
            stack.callback(cluster.stop)
            cluster.start()
        print("| in a second | clients | before | after | ratio | namenode's CPU time, µs: before | after |")
        print("|---" * 7 + "|")
        for what, clients in itertools.product(_ASKED, (1, 16)):
            compare(what, clients, before, after)


if __name__ == "__main__":
    main()
