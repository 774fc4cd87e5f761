"""Compare concurrent HTTP downloads of a large file from an export and from a minimal sendfile(2) server."""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
from functools import partial
from pathlib import Path

from bench.load import timed
from bench.machine import file_server
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.real_cluster import Cluster


def read(url: str, readers: int) -> None:
    """Download and discard the file with `readers` concurrent curl processes."""
    command = ["curl", "-sfL", "-o", os.devnull, url]
    if any(reader.wait() for reader in [subprocess.Popen(command) for _ in range(readers)]):
        raise RuntimeError(f"curl could not download {url}")


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--mib", type=int, default=1024)
    options.add_argument("--readers", type=int, default=4)
    options.add_argument("--rounds", type=int, default=5)
    options.add_argument("--relay", default="auto", choices=("auto", "always"))
    args = options.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path(__file__).parents[1]) as name:
        cluster = Cluster(Path(name), 0)
        try:
            cluster.start()
            exporter = Exporter(cluster, "/export", DFS_EXPORT_RELAY=args.relay)
            exporter.start()
            with (exporter.root / "file").open("wb") as file:
                for _ in range(args.mib):
                    file.write(os.urandom(1 << 20))
            with file_server(exporter.root) as bare:
                urls = [f"{cluster.url}fs/export/file", f"{bare.rstrip('/')}/file"]
                rounds = [[timed(partial(read, url, args.readers)) for url in urls] for _ in range(args.rounds)]
            exporter.stop()
        finally:
            cluster.stop()
    size = args.readers * args.mib * (1 << 20) / 1e6
    ours, theirs = (statistics.median(size / seconds for seconds in column) for column in zip(*rounds, strict=True))
    ratio = statistics.median(theirs_s / ours_s for ours_s, theirs_s in rounds)
    print(f"| GET {args.mib} MiB, {args.readers} readers, MB/s | {ours:,.0f} | {theirs:,.0f} | {ratio:.2f} |")


if __name__ == "__main__":
    main()
