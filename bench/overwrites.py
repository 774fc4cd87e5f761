"""Measure how random overwrites, like those of a database or a virtual machine, slow down later use of a file.

Prints the CPU time of the servers and the mount before and after the overwrites, and exits with status 1 if it has more
than doubled. Needs /dev/fuse.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import requests

from bench.load import cpu_s
from tests.cluster.harness.real_cluster import ROOT, Cluster
from tests.mount.real_mount import Mount

_PAGE: Final = 4096
_COMMITS: Final = 100
_NOISE_S: Final = 0.1
"""Tolerance for the GET, which takes only a few clock ticks of CPU time."""


class Image:
    """A file on a mount, and a copy in memory against which reads are verified."""

    def __init__(self, descriptor: int, url: str, mib: int) -> None:
        self._descriptor = descriptor
        self._url = url
        self._expected = bytearray(os.urandom(mib << 20))
        with os.fdopen(descriptor, "wb", closefd=False) as file:
            file.write(self._expected)
        os.fsync(descriptor)

    def _random_offset(self) -> int:
        return random.randrange(0, len(self._expected), _PAGE)

    def overwrite(self, pages: int) -> None:
        for _ in range(pages):
            offset, page = self._random_offset(), os.urandom(_PAGE)
            self._expected[offset : offset + _PAGE] = page
            os.pwrite(self._descriptor, page, offset)
        os.fsync(self._descriptor)

    def commits(self) -> None:
        """Repeatedly write one page, sync it, and read another page that is not cached."""
        for _ in range(_COMMITS):
            self.overwrite(1)
            offset = self._random_offset()
            os.posix_fadvise(self._descriptor, offset, _PAGE, os.POSIX_FADV_DONTNEED)
            assert os.pread(self._descriptor, _PAGE, offset) == self._expected[offset : offset + _PAGE]

    def get(self) -> None:
        assert requests.get(self._url, timeout=600).content == self._expected


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=128, help="size of the file (default: 128)")
    parser.add_argument("--writes", type=int, default=20_000, help="overwrites of 4 KiB (default: 20000)")
    parser.add_argument("--settle", type=float, default=60, help="idle seconds before the last GET (default: 60)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT) as folder, ExitStack() as stack:
        cluster = Cluster(Path(folder), 3, DFS_AUTO_SNAPSHOTS="false")
        stack.callback(cluster.stop)
        cluster.start()
        mount = Mount(cluster.url, Path(folder) / "mount")
        stack.callback(mount.clean_up)
        mount.start()
        processes = [mount.pid, *(server.pid for server in cluster.servers)]

        def cost_s(work: Callable[[], None]) -> float:
            before_s = cpu_s(*processes)
            work()
            return cpu_s(*processes) - before_s

        with (mount.path / "image").open("w+b", buffering=0) as file:
            image = Image(file.fileno(), f"{cluster.url}fs/image", args.mib)
            get_before_s, commits_before_s = cost_s(image.get), cost_s(image.commits)
            image.overwrite(args.writes)
            commits_after_s = cost_s(image.commits)
        time.sleep(args.settle)
        get_after_s = cost_s(image.get)
    before_ms, after_ms = (seconds / _COMMITS * 1e3 for seconds in (commits_before_s, commits_after_s))
    print(f"CPU time of write, fsync and read: {before_ms:.1f} -> {after_ms:.1f} ms")
    print(f"CPU time of a GET: {get_before_s:.2f} -> {get_after_s:.2f} s")
    sys.exit(commits_after_s > 2 * commits_before_s or get_after_s > 2 * get_before_s + _NOISE_S)


if __name__ == "__main__":
    main()
