"""Compare PostgreSQL and SQLite on a volume and on the local disk, in turns."""

from __future__ import annotations

import argparse
import re
import shutil
import statistics
import subprocess
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from bench.fsbench import sqlite_commits
from bench.load import timed
from tests.cluster.harness.admin_token import administering
from tests.cluster.harness.real_cluster import Cluster
from tests.contract.databases import AS_USER, BINARIES, Postgres, run_tool
from tests.mount.volume_host import Host

_HERE: Final = Path(__file__).parents[1]
_SCOPE: Final = "/volumes"
"""The scope of an agent's token."""
_SQLITE_COMMITS: Final = 500
_ROWS: Final = ("`initdb`", "`pgbench -c 4`", "SQLite commits", "SQLite commits in WAL mode")


def postgres_rates(folder: Path, log: Path, seconds: int) -> tuple[float, float]:
    """Return the runs of initdb and pgbench's transactions, per second."""
    folder.mkdir()
    if AS_USER:
        shutil.chown(folder, "postgres")
    made_s = timed(lambda: run_tool("initdb", "-D", folder, "-U", "postgres", "-A", "trust"))
    server = Postgres(folder, log)
    server.start()
    try:
        address = ["-h", "127.0.0.1", "-p", str(server.port), "-U", "postgres", "postgres"]
        run_tool("pgbench", "-i", "-q", *address)
        command = [str(BINARIES / "pgbench"), "-c", "4", "-T", str(seconds), *address]
        output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    finally:
        server.stop()
        shutil.rmtree(folder)
    found = re.search(r"tps = ([\d.]+)", output)
    assert found is not None, output
    return 1 / made_s, float(found[1])


def measure(place: Path, log: Path, seconds: int) -> list[float]:
    """Return the rates in `_ROWS`."""
    sqlite = [sqlite_commits(place, mode, _SQLITE_COMMITS) for mode in ("delete", "wal")]
    return [*postgres_rates(place / "postgres", log, seconds), *sqlite]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.databases", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=int, default=10, help="length of a pgbench run (default: 10)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=_HERE) as name, ExitStack() as stack:
        folder = Path(name)
        cluster = Cluster(folder, 3)
        stack.callback(cluster.stop)
        cluster.start()
        host = stack.enter_context(closing(Host(cluster.url, folder / "host")))
        figures: dict[Path, list[list[float]]] = {folder: []}
        with administering(cluster) as dfs:
            figures[host.mount(dfs.create_volume("bench").name, token=dfs.create_token(_SCOPE).token)] = []
        for number in range(args.rounds):
            for place in figures if number % 2 else reversed(figures):
                figures[place].append(measure(place, folder / "log", args.seconds))
    medians = [map(statistics.median, zip(*rounds, strict=True)) for rounds in figures.values()]
    print("| | per second on the local disk | ratio on a volume |\n|---|---|---|")
    for row, base, rate in zip(_ROWS, *medians, strict=True):
        print(f"| {row} | {base:,.2f} | {rate / base:.2f} |")


if __name__ == "__main__":
    main()
