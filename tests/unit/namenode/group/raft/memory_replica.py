"""A store that is a list of commits, for members of a real log."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

from dfslib.errors import InputOutput
from dfslib.namenode.replication.log.port import Commit


class MemoryReplica:
    def __init__(self) -> None:
        self.commits: list[Commit] = []

    @property
    def number(self) -> int:
        return self.commits[-1].number if self.commits else 0

    @property
    def durable(self) -> int:
        return self.number - 1

    def obstacle(self) -> str:
        return ""

    async def apply(self, commits: Sequence[Commit]) -> None:
        for commit in commits:
            if commit.number > self.number:
                if commit.number != self.number + 1:
                    raise InputOutput(f"commit {commit.number} comes after {self.number}")
                self.commits.append(commit)

    async def write_snapshot(self, path: Path) -> int:
        path.write_text(json.dumps([data.hex() for _, data in self.commits]))
        return self.number

    async def install(self, path: Path, number: int) -> None:
        found = [Commit(count, bytes.fromhex(data)) for count, data in enumerate(json.loads(path.read_text()), 1)]
        if len(found) != number or number < self.number:
            raise InputOutput("not the snapshot that it was said to be")
        self.commits = found
