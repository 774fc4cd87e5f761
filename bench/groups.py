"""Groups of three namenodes or three members of etcd, behind one interface."""

from __future__ import annotations

import json
import subprocess
from base64 import b64encode
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Final, Protocol

import requests

from bench.load import Address, request, run
from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import ROOT, free_ports, wait_until

VALUE: Final = b"x" * 100
TRY_S: Final = 0.25
"""How long a client waits for a member before it tries the next one."""
_names = count()


class Member(Protocol):
    def kill(self) -> None: ...
    def stop(self) -> object: ...
    def start(self) -> None: ...


class Peers(Protocol):
    """A three-member consensus group under benchmark: DFS namenodes, or a system to compare them with."""

    name: str

    def addresses(self) -> Sequence[Address]: ...
    def leader(self) -> tuple[Member, Address]: ...
    def put(self) -> bytes:
        """Return a request that stores a new key. Any member accepts it."""
        ...

    def wait_ready(self) -> None:
        """Wait until the group can survive the loss of any member."""
        ...


class Namenodes:
    name = "DFS"

    def __init__(self, folder: Path, sources: Path = ROOT) -> None:
        self._group = Group(folder)
        for server in self._group.servers:
            server.sources = sources
        try:
            self._group.start()
        except BaseException:
            self.close()
            raise

    def addresses(self) -> Sequence[Address]:
        return [Address.of(server.url) for server in self._group.namenodes]

    def leader(self) -> tuple[Member, Address]:
        server = self._group.leader()
        return server, Address.of(server.url)

    def put(self) -> bytes:
        return request("PUT", f"/fs/{next(_names)}", VALUE)

    def wait_ready(self) -> None:
        self._group.wait_ready()

    def close(self) -> None:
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

    def query(self, path: str) -> dict[str, str | dict[str, str]]:
        """Return the JSON response, or an empty dict if the request fails."""
        try:
            answer = requests.post(f"{self.url}/v3/{path}", data="{}", timeout=TRY_S)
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
                fields = member.query("maintenance/status")
                header = fields.get("header")
                if isinstance(header, dict) and fields.get("leader") == header["member_id"]:
                    found.append(member)
            return bool(found)

        wait_until(leads, "a member of etcd leads")
        return found[-1], Address.of(found[-1].url)

    def put(self) -> bytes:
        fields = {"key": b64encode(b"%d" % next(_names)).decode(), "value": b64encode(VALUE).decode()}
        return request("POST", "/v3/kv/put", json.dumps(fields).encode())

    def wait_ready(self) -> None:
        def ready() -> bool:
            found = [member.query("maintenance/status") for member in self._members]
            indexes = [int(str(one.get("raftIndex", -1))) for one in found]
            return all(one.get("leader") for one in found) and max(indexes) - min(indexes) < 10

        wait_until(ready, "all members of etcd have caught up")

    def close(self) -> None:
        for member in self._members:
            member.kill()


def commits(peers: Peers, clients: int, seconds: float) -> float:
    """Return the commits per second at the leader."""
    return commits_at(peers.leader()[1], peers.put, clients, seconds)


def commits_at(address: Address, put: Callable[[], bytes], clients: int, seconds: float) -> float:
    """Warm up, send requests made by `put` for at least `seconds`, and return their rate."""
    run(address, [put() for _ in range(clients * 4)], clients)
    size, took = clients * 50, 0.0
    done = 0
    while took < seconds:
        took += run(address, [put() for _ in range(size)], clients)
        done += size
    return done / took
