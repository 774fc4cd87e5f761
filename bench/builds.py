"""Compare two builds of DFS, which take turns on this machine.

A build is a directory with a checkout (`.` includes uncommitted changes) or a commit. Both builds run with this
checkout's Python packages.
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench import fsbench
from bench.groups import Etcd, Namenodes, Peers, commits
from bench.load import Address, cpu_s, request, run
from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.mount.real_mount import Mount

_REQUESTS_PER_TURN: Final = 200
_REQUESTS: Final[dict[str, Callable[[int], bytes]]] = {
    "HEAD": lambda _: request("HEAD", "/fs/"),
    "mkdir": lambda number: request("POST", f"/fs/{number}?op=mkdir", b""),
    "PUT of 4 KiB": lambda number: request("PUT", f"/fs/{number}", bytes(4096)),
}
_numbers: Final = itertools.count()


class Build(NamedTuple):
    """A build's source code, and an empty directory for its servers' data."""

    sources: Path
    folder: Path

    @classmethod
    def of(cls, argument: str, folder: Path) -> Build:
        folder.mkdir()
        if (Path(argument) / "server.py").is_file():
            return cls(Path(argument).resolve(), folder)
        archive = subprocess.run(["git", "archive", argument], cwd=ROOT, check=False, stdout=subprocess.PIPE)
        if archive.returncode:
            sys.exit(f"{argument} is neither a checkout of DFS nor a commit")
        sources = folder / "sources"
        sources.mkdir()
        subprocess.run(["tar", "-x"], cwd=sources, input=archive.stdout, check=True)
        return cls(sources, folder)

    def start_cluster(self, stack: ExitStack) -> Cluster:
        cluster = Cluster(self.folder, 3)
        for server in cluster.servers:
            server.sources = self.sources
        stack.callback(cluster.stop)
        cluster.start()
        return cluster

    def start_mount(self, stack: ExitStack) -> Path:
        mount = Mount(self.start_cluster(stack).url, self.folder / "mount")
        mount.sources = self.sources
        stack.callback(mount.clean_up)
        mount.start()
        return mount.path


def in_turns(measures: Mapping[str, Callable[[], float]], rounds: int) -> dict[str, list[float]]:
    """Call each function once per round, and reverse their order in every other round."""
    rates: dict[str, list[float]] = {name: [] for name in measures}
    for number in range(rounds):
        for name in reversed(list(measures)) if number % 2 else measures:
            rates[name].append(measures[name]())
    return rates


def median_ratio(rates: Iterable[float], baseline: Iterable[float]) -> str:
    """Format the median of the per-round ratios of `rates` to `baseline`.

    Rounds are compared pairwise because the machine's speed drifts.
    """
    return f"{statistics.median(rate / base for rate, base in zip(rates, baseline, strict=True)):.2f}"


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def print_header(*titles: str) -> None:
    print_row(*titles)
    print_row(*["---"] * len(titles))


def request_rate(cluster: Cluster, kind: str, clients: int) -> float:
    messages = [_REQUESTS[kind](next(_numbers)) for _ in range(_REQUESTS_PER_TURN)]
    return len(messages) / run(Address.of(cluster.url), messages, clients)


def compare_requests(builds: Mapping[str, Build], args: argparse.Namespace, stack: ExitStack) -> None:
    clusters = {name: build.start_cluster(stack) for name, build in builds.items()}
    print_header("per second", "clients", "before", "after", "ratio", "namenode CPU µs before", "after")
    for kind, clients in itertools.product(_REQUESTS, (1, 16)):
        began_s = {cluster: cpu_s(cluster.namenode.pid) for cluster in clusters.values()}
        rates = in_turns(
            {name: partial(request_rate, one, kind, clients) for name, one in clusters.items()}, args.rounds
        )
        used_s = [cpu_s(cluster.namenode.pid) - seconds for cluster, seconds in began_s.items()]
        print_row(
            kind,
            clients,
            *(f"{statistics.median(one):,.0f}" for one in rates.values()),
            median_ratio(rates["after"], rates["before"]),
            *(f"{seconds / args.rounds / _REQUESTS_PER_TURN * 1e6:,.0f}" for seconds in used_s),
        )


def compare_mounts(builds: Mapping[str, Build], args: argparse.Namespace, stack: ExitStack) -> None:
    mounts = dict(args.others) | {name: build.start_mount(stack) for name, build in builds.items()}
    sys.exit(not fsbench.compare(mounts, args))


def compare_groups(builds: Mapping[str, Build], args: argparse.Namespace, stack: ExitStack) -> None:
    groups: dict[str, Peers] = {"etcd": stack.enter_context(closing(Etcd(builds["before"].folder)))}
    for name, build in builds.items():
        groups[name] = stack.enter_context(closing(Namenodes(build.folder, build.sources)))
    print_header("commits per second, clients", *groups, "after / before", "after / etcd")
    for clients in (1, 64):
        rates = in_turns(
            {name: partial(commits, one, clients, args.seconds) for name, one in groups.items()}, args.rounds
        )
        print_row(
            clients,
            *(f"{statistics.median(one):,.0f}" for one in rates.values()),
            *(median_ratio(rates["after"], rates[baseline]) for baseline in ("before", "etcd")),
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("before", help="a checkout or a commit")
    parser.add_argument("after", help="a checkout or a commit")
    kinds = parser.add_subparsers(required=True)

    http = kinds.add_parser("requests", help="HEAD, mkdir and PUT of 4 KiB on one namenode with three datanodes")
    http.add_argument("--rounds", type=int, default=20, help="default: 20")
    http.set_defaults(compare=compare_requests)

    mounts = kinds.add_parser("mounts", help="the tests of fsbench.py on a mount of each build")
    mounts.add_argument(
        "others", nargs="*", type=fsbench.named_directory, metavar="NAME=DIRECTORY", help="other file systems"
    )
    fsbench.add_options(mounts)
    mounts.set_defaults(compare=compare_mounts)

    raft = kinds.add_parser("raft", help="commits of a Raft group of each build, and of etcd")
    raft.add_argument("--rounds", type=int, default=5, help="default: 5")
    raft.add_argument("--seconds", type=float, default=2.0, help="minimum length of a turn (default: 2)")
    raft.set_defaults(compare=compare_groups)

    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT) as folder, ExitStack() as stack:
        builds = {name: Build.of(getattr(args, name), Path(folder) / name) for name in ("before", "after")}
        args.compare(builds, args, stack)


if __name__ == "__main__":
    main()
