"""Compare cold reads on a mount over HTTP, directly from its host's datanode, and of a local file.

Each measurement uses a new mount.
"""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from bench.load import cpu_s, timed
from bench.read_table import print_reads
from tests.cluster.harness.real_cluster import Cluster
from tests.mount.real_mount import Mount

_SIZE: Final = 256 << 20
_PIECE: Final = 1 << 20
_PAGE: Final = 4096
_ROUNDS: Final = 5
_READS: Final = 1000


def evict(path: Path) -> None:
    """Evict the file from the page cache."""
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    os.close(descriptor)


def in_order(path: Path) -> None:
    buffer = memoryview(bytearray(_PIECE))
    with path.open("rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def scattered(path: Path, threads: int) -> None:
    descriptor = os.open(path, os.O_RDONLY)

    def read(seed: int) -> None:
        chance = random.Random(seed)
        for _ in range(_READS // threads):
            os.pread(descriptor, _PAGE, chance.randrange(_SIZE // _PAGE) * _PAGE)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(read, range(threads)))
    os.close(descriptor)


class Bench:
    def __init__(self, folder: Path) -> None:
        self.cluster = Cluster(folder, 1)
        self.mount = Mount(self.cluster.url, folder / "mount")
        self.plain = folder / "plain"
        self.blocks = folder / "data1" / "blocks"

    def fill(self) -> None:
        self.mount.start()
        for path in (self.mount.path / "file", self.plain):
            with path.open("wb", buffering=0) as file:
                for _ in range(_SIZE // _PIECE):
                    file.write(os.urandom(_PIECE))
                os.fsync(file.fileno())
        self.mount.stop()

    def through_mount(self, read: Callable[[Path], None], sockets: str) -> tuple[float, float]:
        """Time a cold `read` through a new mount. Return the elapsed seconds, and the CPU seconds of mount and
        datanode.
        """
        for path in self.blocks.glob("*/*"):
            evict(path)
        usual, self.mount.sockets = self.mount.sockets, sockets or self.mount.sockets
        self.mount.start()
        try:
            processes = self.mount.pid, self.cluster.datanodes[0].pid
            before = cpu_s(*processes)
            return timed(lambda: read(self.mount.path / "file")), cpu_s(*processes) - before
        finally:
            self.mount.sockets = usual
            self.mount.stop()

    def from_local_file(self, read: Callable[[Path], None]) -> float:
        evict(self.plain)
        return timed(lambda: read(self.plain))

    def measure(self, read: Callable[[Path], None]) -> tuple[float, ...]:
        """Time `read` through a mount over HTTP, through a mount that reads the datanode's disk, and on a local file.

        Return the three elapsed times, then the CPU times of the first two, in seconds.
        """
        http, http_cpu = self.through_mount(read, "off")
        disk, disk_cpu = self.through_mount(read, "")
        return http, disk, self.from_local_file(read), http_cpu, disk_cpu


def main() -> None:
    rows: tuple[tuple[str, float, Callable[[Path], None]], ...] = (
        ("sequential, MB/s", _SIZE / 1e6, in_order),
        ("random 4 KiB, 1 thread, reads/s", _READS, lambda path: scattered(path, 1)),
        ("random 4 KiB, 16 threads, reads/s", _READS, lambda path: scattered(path, 16)),
    )
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path(__file__).parents[1]) as name:
        bench = Bench(Path(name))
        try:
            bench.cluster.start()
            bench.fill()
            print_reads(("over HTTP", "from the disk"), rows, _ROUNDS, bench.measure)
        finally:
            bench.mount.clean_up()
            bench.cluster.stop()


if __name__ == "__main__":
    main()
