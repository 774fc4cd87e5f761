"""`python -m bench.namenodes`: a group of three namenodes beside three members of etcd, in turns, all on this machine.

Each commit is one small value under a new name, sent over HTTP, and answered once most members have it on their disks.
"At the log" is the same without HTTP and without a file: see raft_log.py. The machine's limit: bare_group.py.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import tempfile
import threading
import time
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from typing import Final, Protocol

import requests
from rich.console import Console
from rich.table import Table

from bench.bare_group import BareGroup
from bench.load import Address, request, run
from bench.raft_log import VALUE, LogMembers
from tests.cluster.group import Group
from tests.cluster.real_cluster import free_ports, wait_until

_TRY_S: Final = 0.25
"""So long a client waits for a member before it asks the next one."""
_names = count()


class Member(Protocol):
    def kill(self) -> None: ...
    def stop(self) -> object: ...
    def start(self) -> None: ...


class Peers(Protocol):
    """Three members, of one kind or the other."""

    name: str

    def addresses(self) -> Sequence[Address]: ...
    def leader(self) -> tuple[Member, Address]: ...
    def put(self) -> bytes:
        """A request that commits something new, to any of them."""
        ...

    def wait_ready(self) -> None:
        """Until any of them can be ended."""
        ...


class Namenodes:
    name = "DFS"

    def __init__(self, folder: Path) -> None:
        self._group = Group(folder)
        self._group.start()

    def addresses(self) -> Sequence[Address]:
        return [Address.of(server.url) for server in self._group.namenodes]

    def leader(self) -> tuple[Member, Address]:
        server = self._group.leader()
        return server, Address.of(server.url)

    def put(self) -> bytes:
        return request("PUT", f"/fs/{next(_names)}", VALUE)

    def wait_ready(self) -> None:
        self._group.wait_ready()

    def stop(self) -> None:
        self._group.stop()


class EtcdMember:
    def __init__(self, command: Sequence[str], url: str, log: Path) -> None:
        self.url = url
        self._command = command
        self._log = log
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)

    def kill(self) -> None:
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def stop(self) -> None:
        assert self._process is not None
        self._process.terminate()
        self._process.wait()

    def ask(self, path: str) -> dict[str, str | dict[str, str]]:
        """Empty where it does not answer."""
        try:
            answer = requests.post(f"{self.url}/v3/{path}", data="{}", timeout=_TRY_S)
            return dict(answer.json()) if answer.ok else {}
        except requests.RequestException:
            return {}


class Etcd:
    name = "etcd"

    def __init__(self, folder: Path) -> None:
        ports = free_ports(6)
        peers = [f"http://127.0.0.1:{port}" for port in ports[:3]]
        cluster = ",".join(f"m{number}={url}" for number, url in enumerate(peers))
        self._members = []
        for number, peer in enumerate(peers):
            url = f"http://127.0.0.1:{ports[3 + number]}"
            options = {
                "name": f"m{number}",
                "data-dir": str(folder / f"etcd{number}"),
                "listen-peer-urls": peer,
                "initial-advertise-peer-urls": peer,
                "listen-client-urls": url,
                "advertise-client-urls": url,
                "initial-cluster": cluster,
            }
            command = ["etcd", *(f"--{name}={value}" for name, value in options.items())]
            self._members.append(EtcdMember(command, url, folder / f"etcd{number}.log"))
        for member in self._members:
            member.start()
        self.wait_ready()

    def addresses(self) -> Sequence[Address]:
        return [Address.of(member.url) for member in self._members]

    def leader(self) -> tuple[Member, Address]:
        found: list[EtcdMember] = []

        def leads() -> bool:
            for member in self._members:
                said = member.ask("maintenance/status")
                header = said.get("header")
                if isinstance(header, dict) and said.get("leader") == header["member_id"]:
                    found.append(member)
            return bool(found)

        wait_until(leads, "a member of etcd leads")
        return found[-1], Address.of(found[-1].url)

    def put(self) -> bytes:
        said = {"key": b64encode(b"%d" % next(_names)).decode(), "value": b64encode(VALUE).decode()}
        return request("POST", "/v3/kv/put", json.dumps(said).encode())

    def wait_ready(self) -> None:
        def ready() -> bool:
            found = [member.ask("maintenance/status") for member in self._members]
            indexes = [int(str(one.get("raftIndex", -1))) for one in found]
            return all(one.get("leader") for one in found) and max(indexes) - min(indexes) < 10

        wait_until(ready, "all members of etcd take part")

    def stop(self) -> None:
        for member in self._members:
            member.kill()


def commits(peers: Peers | BareGroup, clients: int, seconds: float) -> float:
    """In a second, at the member that leads."""
    address = peers.address() if isinstance(peers, BareGroup) else peers.leader()[1]
    run(address, [peers.put() for _ in range(clients * 4)], clients)
    size, took = clients * 50, 0.0
    done = 0
    while took < seconds:
        took += run(address, [peers.put() for _ in range(size)], clients)
        done += size
    return done / took


class Writer:
    """One client that commits without a pause, and asks the next member whenever one fails or does not answer."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._stop = threading.Event()
        self.answered: list[float] = []
        self.errors = 0
        """Answers other than of a member that has ended."""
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
                    answer = requests.request(method, f"http://{host}:{port}{path}", data=body, timeout=_TRY_S)
                    if answer.ok:
                        self.answered.append(time.monotonic())
                        break
                    self.errors += 1
                except requests.RequestException:
                    pass
                addresses.append(addresses.pop(0))

    def next_after(self, moment_s: float) -> float:
        """Seconds until something that was sent behind that moment was committed."""
        wait_until(lambda: self.answered and self.answered[-1] > moment_s, "it goes on", pause_s=0.002)
        return next(one for one in self.answered if one > moment_s) - moment_s

    def longest_pause(self, since_s: float) -> float:
        times = [since_s, *(one for one in self.answered if one > since_s)]
        return max(after - before for before, after in pairwise(times))

    def close(self) -> None:
        self._stop.set()
        self._thread.join()


@contextmanager
def writing(peers: Peers) -> Iterator[tuple[Member, Writer]]:
    """Who leads, and a client whose commits go on; who has led is started again behind that."""
    peers.wait_ready()
    leader, _ = peers.leader()
    writer = Writer(peers)
    writer.next_after(time.monotonic())
    yield leader, writer
    writer.close()
    leader.start()


def failover(peers: Peers) -> float:
    """Seconds from the end of who leads, without a word, to the next commit."""
    with writing(peers) as (leader, writer):
        begun_s = time.monotonic()
        leader.kill()
        ended_s = time.monotonic()
        return ended_s - begun_s + writer.next_after(ended_s)


def handover(peers: Peers) -> tuple[float, int]:
    """The longest that a client waits for a commit while who leads is stopped with SIGTERM, and how many errors it is
    answered with."""
    with writing(peers) as (leader, writer):
        since_s = time.monotonic()
        leader.stop()
        writer.next_after(time.monotonic())
    return writer.longest_pause(since_s), writer.errors


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.namenodes", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="of commits (default: 5)")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each round, at least (default: 2)")
    parser.add_argument("--ends", type=int, default=20, help="so often the leader is killed (default: 20)")
    args = parser.parse_args()
    table = Table("what", "DFS", "etcd", "ratio")

    def row(what: str, figures: Iterable[float], digits: int = 0) -> None:
        ours, theirs = figures
        table.add_row(what, f"{ours:,.{digits}f}", f"{theirs:,.{digits}f}", f"{ours / theirs:.2f}")

    with tempfile.TemporaryDirectory(prefix="bench-") as name:
        namenodes, etcd = Namenodes(Path(name)), Etcd(Path(name))
        both: Sequence[Peers] = (namenodes, etcd)
        try:
            with closing(LogMembers(Path(name))) as log, closing(BareGroup(Path(name))) as bare:
                ways = partial(commits, etcd), partial(commits, namenodes), log.commits, partial(commits, bare)
                for clients in (1, 64):
                    rates = [[way(clients, args.seconds) for way in ways] for _ in range(args.rounds)]
                    print(clients, rates, flush=True)
                    of_etcd, whole, at_log, limit = map(statistics.median, zip(*rates, strict=True))
                    row(f"commits/s, {clients} in flight", (whole, of_etcd))
                    row("the same, DFS at the log", (at_log, of_etcd))
                    row("the same, the machine's limit", (limit, of_etcd))
            ends = [[failover(peers) for peers in both] for _ in range(args.ends)]
            print("killed", ends, flush=True)
            if args.ends > 1:
                ours, theirs = (sorted(times) for times in zip(*ends, strict=True))
                row("leader killed: s until the next commit, median", map(statistics.median, (ours, theirs)), 2)
                row("the same, at worst", (ours[-1], theirs[-1]), 2)
            stops = [[handover(peers) for peers in both] for _ in range(max(args.ends // 4, 1))]
            print("stopped", stops, flush=True)
            pauses = [statistics.median(pause for pause, _ in each) for each in zip(*stops, strict=True)]
            row("leader stopped: s that a commit waits at most, median", pauses, 2)
            errors = [sum(errors for _, errors in each) for each in zip(*stops, strict=True)]
            table.add_row("errors that a client saw then", *map(str, errors), "")
        finally:
            namenodes.stop()
            etcd.stop()
    Console(width=140).print(table)


if __name__ == "__main__":
    main()
