"""A database that commits all the time on a volume (committer.py), and what its containers have recorded."""

from __future__ import annotations

import itertools
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S
from tests.swarm.hosts import IMAGE, PROGRAMS, Host, Site


class Record(NamedTuple):
    time_s: float
    host: str
    event: str
    detail: str = ""


class Database:
    """`name` is "postgres" or "sqlite", and also names the volume. The containers run as uid 999."""

    def __init__(self, name: str, site: Site) -> None:
        if name == "postgres" and not list(Path("/usr/lib/postgresql").glob("*/bin/pg_amcheck")):
            pytest.skip("not installed: postgresql")
        self.name = name
        self._site = site
        self._folder = site.folder / f"records-of-{name}"
        self._folder.mkdir()
        self._folder.chmod(0o777)
        shutil.copy(Path(__file__).with_name("committer.py"), self._folder)

    def arguments(self, mode: str = "commit") -> list[str]:
        """Return the end of a `docker run` or `docker service create` command."""
        options = "volume-driver=dfs,volume-opt=uid=999,volume-opt=gid=999,volume-opt=mode=700"
        return [
            "--user", "999:999", *PROGRAMS,
            "--mount", f"type=volume,source={self.name},target=/data,{options}",
            "--mount", f"type=bind,source={self._folder},target=/records",
            IMAGE, "python3", "/records/committer.py", mode, self.name,
        ]  # fmt: skip

    def records(self, event: str = "", host: Host | None = None) -> list[Record]:
        """Return the records in the order in which they were written."""
        path = self._folder / self.name
        lines = [line.split(maxsplit=3) for line in path.read_text().split("\n")[:-1]] if path.exists() else []
        found = [Record(float(time_s), *rest) for time_s, *rest in lines]
        return [one for one in found if event in ("", one.event) and (host is None or one.host == host.name)]

    def wait_for_commits(self, host: Host, count: int = 100) -> None:
        """Wait until `count` more commits are acknowledged on a host, where the database must never have failed."""
        wanted = len(self.records("acknowledged", host)) + count

        def has_committed() -> bool:
            assert self.records("failed", host) == []
            return len(self.records("acknowledged", host)) >= wanted

        wait_until(has_committed, f"{self.name} commits on {host.name}", 2 * DEADLINE_S, 0.3)

    def check(self, host: Host) -> None:
        """Open the database on a host: it is intact and has every acknowledged commit."""
        stored = set(host.docker("run", "--rm", *self.arguments("verify")).split())
        lost = [one for one in self.records("acknowledged") if one.detail not in stored]
        assert not lost, f"{self.name} lost {len(lost)} acknowledged commits, the first {lost[0]}"

        started = self.records("started")[-1]
        late = [one for one in self.records("began") if one.host != started.host and one.time_s > started.time_s]
        assert not [one for one in late if one.detail in stored], f"an old {self.name} committed after its replacement"

    def writers(self) -> list[str]:
        """Return the hosts that wrote to the volume, in order. A host appears again if it wrote after another."""
        lines = self._site.admin.read_text(f"/volumes/{self.name}/writers").split()
        return [host for host, _ in itertools.groupby(lines)]
