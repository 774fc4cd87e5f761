"""Compare cold reads through a mount, with `-o passthrough`, and of a local file. Needs root.

The time to open the file is not included.
"""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

import requests

from bench.load import cpu_s, timed
from bench.read_table import print_reads
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.mount.real_mount import Mount

_SIZE: Final = 64 << 20
"""One block."""
_ROUNDS: Final = 9
_READS: Final = 512


def in_order(threads: int, descriptor: int) -> None:
    """Read the file sequentially, in one part per thread."""

    def read(start: int) -> None:
        buffer = bytearray(1 << 20)
        for position in range(start, start + _SIZE // threads, len(buffer)):
            os.preadv(descriptor, [buffer], position)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(read, range(0, _SIZE, _SIZE // threads)))


def scattered(threads: int, descriptor: int) -> None:
    def read(_: int) -> None:
        for _ in range(_READS // threads):
            os.pread(descriptor, 4096, random.randrange(_SIZE // 4096) * 4096)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(read, range(threads)))


class Bench:
    def __init__(self, folder: Path) -> None:
        self.cluster = Cluster(folder, 1)
        self.mounts = [Mount(self.cluster.url, folder / name, "-o", name) for name in ("ro", "ro,passthrough")]
        self.plain = folder / "plain"

    def fill(self) -> None:
        data = os.urandom(_SIZE)
        self.plain.write_bytes(data)
        requests.put(f"{self.cluster.url}fs/file", data=data, timeout=60).raise_for_status()
        for mount in self.mounts:
            mount.start()
        itself = self.mounts[1]

        def is_copied() -> bool:
            (itself.path / "file").open("rb").close()
            return "passthrough enabled for a file" in itself.log.read_text()

        wait_until(is_copied, "a copy of the file")

    def measure(self, read: Callable[[int], None]) -> tuple[float, ...]:
        """Time a cold `read` through a normal mount, through a passthrough mount, and on a local file.

        Return the three elapsed times, then the CPU times of the first two, in seconds.
        """
        paths = [*(mount.path / "file" for mount in self.mounts), self.plain]
        processes = [self.cluster.datanodes[0].pid, *(mount.pid for mount in self.mounts)]
        seconds, cpu = [0.0] * 3, [0.0] * 3
        for place in random.sample(range(3), 3):
            os.sync()
            Path("/proc/sys/vm/drop_caches").write_text("1")
            descriptor = os.open(paths[place], os.O_RDONLY)
            before = cpu_s(*processes)
            seconds[place] = timed(partial(read, descriptor))
            cpu[place] = cpu_s(*processes) - before
            os.close(descriptor)
        return *seconds, *cpu[:2]


def main() -> None:
    rows: tuple[tuple[str, float, Callable[[int], None]], ...] = (
        ("sequential, MB/s", _SIZE / 1e6, partial(in_order, 1)),
        ("sequential, 16 threads, MB/s", _SIZE / 1e6, partial(in_order, 16)),
        ("random 4 KiB, 1 thread, reads/s", _READS, partial(scattered, 1)),
        ("random 4 KiB, 16 threads, reads/s", _READS, partial(scattered, 16)),
    )
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path(__file__).parents[1]) as name:
        bench = Bench(Path(name))
        try:
            bench.cluster.start()
            bench.fill()
            print_reads(("mount", "passthrough"), rows, _ROUNDS, bench.measure)
        finally:
            for mount in bench.mounts:
                mount.clean_up()
            bench.cluster.stop()


if __name__ == "__main__":
    main()
