"""Measure metadata operations with 1, 8 and 64 threads, each in its own directory, like `mdtest -u`.

    python -m bench.mdtest [NAME=DIRECTORY[:PID,...]] ...

A DFS mount takes turns with the given file systems. CPU time covers the mount and the namenode, or the given PIDs.
"""

from __future__ import annotations

import os
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from bench.load import FileSystem, cpu_s, timed
from tests.cluster.harness.real_cluster import Cluster
from tests.mount.real_mount import Mount

_NAMES: Final = 1280
_THREADS: Final = (1, 8, 64)
_ROUNDS: Final = 3
_PHASES: Final[dict[str, Callable[[str], object]]] = {
    "mkdir": os.mkdir,
    "rmdir": os.rmdir,
    "create": lambda path: os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)),
    "stat": os.stat,
    "unlink": os.unlink,
}


def measure(side: FileSystem, threads: int) -> Iterator[tuple[str, float, float]]:
    """Yield each phase's name, seconds and CPU seconds. A phase ends with an fsync, so it leaves no work behind."""
    with tempfile.TemporaryDirectory(dir=side.folder) as top, ThreadPoolExecutor(threads) as pool:
        folders = [tempfile.mkdtemp(dir=top) for _ in range(threads)]
        descriptor = os.open(top, os.O_RDONLY)

        def run(call: Callable[[str], object]) -> None:
            list(pool.map(lambda folder: [call(f"{folder}/{one}") for one in range(_NAMES // threads)], folders))
            os.fsync(descriptor)

        for phase, call in _PHASES.items():
            before = cpu_s(*side.processes)
            yield phase, timed(lambda: run(call)), cpu_s(*side.processes) - before  # noqa: B023 - called here
        os.close(descriptor)


def compare(sides: list[FileSystem]) -> None:
    rounds: dict[tuple[str, int, str], list[tuple[float, float]]] = defaultdict(list)
    for number in range(_ROUNDS):
        for threads in _THREADS:
            for side in reversed(sides) if number % 2 else sides:
                for phase, seconds, cpu in measure(side, threads):
                    rounds[phase, threads, side.name].append((seconds, cpu))
    print("| | threads |", *(f"{side.name}, /s | CPU, µs |" for side in sides))
    print("|---|---|" + "---|---|" * len(sides))
    for phase in _PHASES:
        for threads in _THREADS:
            medians = [map(statistics.median, zip(*rounds[phase, threads, side.name], strict=True)) for side in sides]
            print(
                f"| {phase} | {threads} |", *(f"{_NAMES / s:,.0f} | {cpu / _NAMES * 1e6:.0f} |" for s, cpu in medians)
            )


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path(__file__).parents[1]) as name:
        cluster = Cluster(Path(name), 3)
        mount = Mount(cluster.url, Path(name) / "mount")
        try:
            cluster.start()
            mount.start()
            compare(
                [FileSystem("DFS", mount.path, [mount.pid, cluster.namenode.pid]), *map(FileSystem.parse, sys.argv[1:])]
            )
        finally:
            mount.clean_up()
            cluster.stop()


if __name__ == "__main__":
    main()
