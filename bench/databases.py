"""Compare PostgreSQL on mounts and on the local disk."""

from __future__ import annotations

import argparse
import re
import shutil
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from bench.load import timed
from tests.cluster.harness.real_cluster import Cluster
from tests.contract.databases import AS_USER, BINARIES, Postgres, run_tool
from tests.mount.real_mount import Mount

_HERE: Final = Path(__file__).parents[1]


def measure(folder: Path, log: Path, seconds: int) -> tuple[float, float]:
    """Return the seconds that initdb takes, and pgbench's transactions per second."""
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
    return made_s, float(found[1])


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.databases", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=int, default=10, help="length of a pgbench run (default: 10)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=_HERE) as name:
        folder = Path(name)
        cluster = Cluster(folder, 3)
        mounts = [Mount(cluster.url, folder / meta, "-o", f"meta={meta}") for meta in ("sync", "local")]
        places = {"the local disk": folder, **{f"`meta={mount.path.name}`": mount.path for mount in mounts}}
        figures: dict[str, list[tuple[float, float]]] = {place: [] for place in places}
        try:
            cluster.start()
            for mount in mounts:
                mount.start()
            for number in range(args.rounds):
                for place in places if number % 2 else reversed(places):
                    figures[place].append(measure(places[place] / "postgres", folder / "log", args.seconds))
                    print(place, *figures[place][-1], flush=True)
        finally:
            for mount in mounts:
                mount.clean_up()
            cluster.stop()
    print("| PostgreSQL on | `initdb`, s | `pgbench -c 4`, transactions/s |\n|---|---|---|")
    for place, rounds in figures.items():
        made_s, rate = map(statistics.median, zip(*rounds, strict=True))
        print(f"| {place} | {made_s:.1f} | {rate:,.0f} |")


if __name__ == "__main__":
    main()
