"""Measure the costs of metadata write-back: two mounts that share a directory, and memory use for a large tree."""

from __future__ import annotations

import argparse
import statistics
import subprocess
import tempfile
from functools import partial
from pathlib import Path
from typing import Final

from bench.load import timed
from tests.children import peak_rss
from tests.cluster.harness.real_cluster import Cluster
from tests.mount.real_mount import Mount

_HERE: Final = Path(__file__).parents[1]
_ROUNDS: Final = 5
_TURNS: Final = 300
_PARTS: Final = 4
"""The tree is copied in this many parts, and the memory is printed after each."""
_IN_A_DIRECTORY: Final = 100


def take_turns(one: Path, other: Path) -> None:
    """Create files on one mount and remove them on the other, alternately. Both paths name one new directory."""
    one.mkdir()
    for number in range(_TURNS):
        (one / str(number)).write_bytes(b"x")
        (other / str(number)).unlink()
        one, other = other, one


def measure_turns(pairs: dict[str, list[Mount]]) -> None:
    rates: dict[str, list[float]] = {meta: [] for meta in pairs}
    for number in range(_ROUNDS):
        for meta in pairs if number % 2 else reversed(pairs):
            directories = (mount.path / f"{meta}{number}" for mount in pairs[meta])
            rates[meta].append(_TURNS / timed(partial(take_turns, *directories)))
    print("| two mounts with | turns per second | minimum | maximum |\n|---|---|---|---|")
    for meta, found in rates.items():
        print(f"| `meta={meta}` | {statistics.median(found):,.0f} | {min(found):,.0f} | {max(found):,.0f} |")


def measure_tree(mount: Mount, part: Path, files: int) -> None:
    """Create `files` local files in `part`, copy them to the mount several times, and remove the copies."""
    for number in range(files):
        directory = part / str(number // _IN_A_DIRECTORY)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"file{number}").write_bytes(b"%d" % number * 100)

    def report(what: str, count: int, *command: str | Path) -> None:
        rate = count / timed(partial(subprocess.run, command, check=True))
        print(f"| {what} | {rate:,.0f} | {peak_rss(mount.pid) >> 20} |", flush=True)

    tree = mount.path / "tree"
    tree.mkdir()
    print("\n| | files per second | peak memory of the mount, MiB |\n|---|---|---|")
    for number in range(1, _PARTS + 1):
        report(f"`cp -a`, up to {number * files:,} files", files, "cp", "-a", part, tree / str(number))
    report("`rm -rf` of all", _PARTS * files, "rm", "-rf", tree)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.exclusive_leases", description=__doc__)
    parser.add_argument("--files", type=int, default=200_000, help="size of the tree (default: 200000)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=_HERE) as name:
        folder = Path(name)
        cluster = Cluster(folder, 3)
        pairs = {
            meta: [Mount(cluster.url, folder / f"{meta}{number}", "-o", f"meta={meta}") for number in (1, 2)]
            for meta in ("sync", "local")
        }
        mounts = [mount for pair in pairs.values() for mount in pair]
        try:
            cluster.start()
            for mount in mounts:
                mount.start()
            measure_turns(pairs)
            measure_tree(pairs["local"][0], folder / "part", args.files // _PARTS)
        finally:
            for mount in mounts:
                mount.clean_up()
            cluster.stop()


if __name__ == "__main__":
    main()
