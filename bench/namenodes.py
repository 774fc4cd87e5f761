"""Compare a Raft group of three namenodes with three members of etcd: commit rates, failover and leader handover.

A commit stores a small value under a new name over HTTP, and is acknowledged once a majority has it on disk. Two more
rows show upper bounds: the log alone (raft_log.py) and minimal Python processes (bare_group.py). Needs `etcd`.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path

import requests
from rich.console import Console
from rich.table import Table

from bench.bare_group import BareGroup
from bench.groups import TRY_S, Etcd, Member, Namenodes, Peers, commits, commits_at
from bench.raft_log import LogMembers
from tests.cluster.harness.real_cluster import wait_until


class Writer:
    """A client that commits continuously, and switches to the next member after an error or a timeout."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._stop = threading.Event()
        self.answered: list[float] = []
        self.errors = 0
        """The number of error responses. Failed connections and timeouts do not count."""
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._thread.start()

    def _work(self) -> None:
        addresses = list(self._peers.addresses())
        while not self._stop.is_set():
            message = self._peers.put()
            head, _, body = message.partition(b"\r\n\r\n")
            method, path, _ = head.decode().split(" ", 2)
            while not self._stop.is_set():
                host, port = addresses[0]
                try:
                    answer = requests.request(method, f"http://{host}:{port}{path}", data=body, timeout=TRY_S)
                    if answer.ok:
                        self.answered.append(time.monotonic())
                        break
                    self.errors += 1
                except requests.RequestException:
                    pass
                addresses.append(addresses.pop(0))

    def next_after(self, moment_s: float) -> float:
        """Return the seconds from `moment_s` to the next acknowledged commit."""
        wait_until(lambda: self.answered and self.answered[-1] > moment_s, "a commit succeeds", pause_s=0.002)
        return next(one for one in self.answered if one > moment_s) - moment_s

    def longest_pause(self, since_s: float) -> float:
        times = [since_s, *(one for one in self.answered if one > since_s)]
        return max(after - before for before, after in pairwise(times))

    def close(self) -> None:
        self._stop.set()
        self._thread.join()


@contextmanager
def writing(peers: Peers) -> Iterator[tuple[Member, Writer]]:
    """Yield the leader and a running client. The caller stops the leader, which is restarted afterwards."""
    peers.wait_ready()
    leader, _ = peers.leader()
    writer = Writer(peers)
    writer.next_after(time.monotonic())
    yield leader, writer
    writer.close()
    leader.start()


def failover(peers: Peers) -> float:
    """Kill the leader, and return the seconds until the next commit."""
    with writing(peers) as (leader, writer):
        begun_s = time.monotonic()
        leader.kill()
        ended_s = time.monotonic()
        return ended_s - begun_s + writer.next_after(ended_s)


def handover(peers: Peers) -> tuple[float, int]:
    """Stop the leader with SIGTERM, and return the client's longest pause in seconds and its number of errors."""
    with writing(peers) as (leader, writer):
        since_s = time.monotonic()
        leader.stop()
        writer.next_after(time.monotonic())
    return writer.longest_pause(since_s), writer.errors


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.namenodes", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds of commits (default: 5)")
    parser.add_argument("--seconds", type=float, default=2.0, help="minimum length of a round (default: 2)")
    parser.add_argument("--ends", type=int, default=20, help="how many times the leader is killed (default: 20)")
    args = parser.parse_args()
    table = Table("what", "DFS", "etcd", "ratio")

    def row(what: str, figures: Iterable[float], digits: int = 0) -> None:
        ours, theirs = figures
        table.add_row(what, f"{ours:,.{digits}f}", f"{theirs:,.{digits}f}", f"{ours / theirs:.2f}")

    with (
        tempfile.TemporaryDirectory(prefix="bench-") as name,
        closing(Etcd(Path(name))) as etcd,
        closing(Namenodes(Path(name))) as namenodes,
    ):
        both: Sequence[Peers] = (namenodes, etcd)
        with closing(LogMembers(Path(name))) as log, closing(BareGroup(Path(name))) as bare:
            ways = (
                partial(commits, etcd),
                partial(commits, namenodes),
                log.commits,
                partial(commits_at, bare.address(), bare.put),
            )
            for clients in (1, 64):
                rates = [[way(clients, args.seconds) for way in ways] for _ in range(args.rounds)]
                print(clients, rates, flush=True)
                of_etcd, whole, at_log, limit = map(statistics.median, zip(*rates, strict=True))
                row(f"commits/s, concurrency {clients}", (whole, of_etcd))
                row("  the DFS log alone", (at_log, of_etcd))
                row("  minimal Python processes", (limit, of_etcd))
        ends = [[failover(peers) for peers in both] for _ in range(args.ends)]
        print("killed", ends, flush=True)
        if args.ends > 1:
            ours, theirs = (sorted(times) for times in zip(*ends, strict=True))
            row("leader killed: s until the next commit, median", map(statistics.median, (ours, theirs)), 2)
            row("  worst", (ours[-1], theirs[-1]), 2)
        stops = [[handover(peers) for peers in both] for _ in range(max(args.ends // 4, 1))]
        print("stopped", stops, flush=True)
        pauses = [statistics.median(pause for pause, _ in each) for each in zip(*stops, strict=True)]
        row("leader stopped: longest pause in s, median", pauses, 2)
        errors = [sum(errors for _, errors in each) for each in zip(*stops, strict=True)]
        table.add_row("  error responses", *map(str, errors), "")
    Console(width=140).print(table)


if __name__ == "__main__":
    main()
