"""Measure the CPU time of short commands and usage errors, relative to `python -c 'import requests'`."""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster

_ROOT = Path(__file__).resolve().parents[1]
_COMMANDS = {"./dfs.py": str(_ROOT / "dfs.py"), "dfs": str(Path(sys.executable).with_name("dfs"))}
_ARGUMENTS = (
    ["--help"], ["ls", "--help"], ["nosuch"], ["ls", "--nosuch"], ["--url", "http://127.0.0.1:1/", "ls"],
    ["ls", "/start"], ["cat", "/start/file"], ["stat", "/start/file"],
)  # fmt: skip
_ROUNDS = 20


class Start(NamedTuple):
    """A command's median CPU time, and its ratio to that of importing requests."""

    command: str
    cpu_ms: float
    ratio: float


def run(url: str) -> list[Start]:
    """Create `/start` in the cluster at `url`, and measure the commands in turns."""
    namenode = HttpNameNode(url)
    namenode.mkdir("/start", parents=True)
    namenode.write_text("/start/file", "a line\n")
    environment = {**os.environ, "DFS_URL": url}
    commands = {"python -c 'import requests'": [sys.executable, "-c", "import requests"]}
    for name, program in _COMMANDS.items():
        commands |= {" ".join([name, *arguments]): [program, *arguments] for arguments in _ARGUMENTS}
    spent: dict[str, list[float]] = {name: [] for name in commands}
    for _ in range(_ROUNDS):
        for name, command in commands.items():
            spent[name].append(_cpu_ms(command, environment))
    medians = {name: statistics.median(figures) for name, figures in spent.items()}
    baseline = next(iter(medians.values()))
    return [Start(name, figure, figure / baseline) for name, figure in medians.items()]


def _cpu_ms(command: Sequence[str], environment: dict[str, str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime) * 1000


def table(starts: Sequence[Start]) -> Table:
    made = Table("command", "CPU ms", "ratio")
    for start in starts:
        made.add_row(start.command, f"{start.cpu_ms:.0f}", f"{start.ratio:.2f}")
    return made


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(Path(folder), 1)
        try:
            cluster.start()
            found = run(cluster.url)
        finally:
            cluster.stop()
    Console(width=140).print(table(found))
