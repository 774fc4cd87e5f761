"""Measure recovery from datanode failures: refilling an empty volume, and the requests that fail after a SIGKILL.

scale.py covers namenode failures.
"""

from __future__ import annotations

import argparse
import os
import shutil
import tempfile
import threading
import time
from pathlib import Path

import requests

from tests.cluster.harness.real_cluster import Cluster, wait_until

MIB = 1 << 20
FILE_BYTES = 4 * MIB


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=1024, help="data per datanode (default: 1024)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path.cwd()) as folder:
        repair(Path(folder), args.mib)
        failover(Path(folder))


def started(folder: Path, **settings: str) -> Cluster:
    folder.mkdir()
    cluster = Cluster(folder, 3, **settings)
    cluster.start()
    return cluster


def healthy(cluster: Cluster) -> bool:
    return bool(requests.get(f"{cluster.url}cluster/fsck", timeout=600).json()["healthy"])


def repair(folder: Path, mib: int) -> None:
    """Print the rate at which an emptied datanode is refilled, and that of plain synced copies."""
    cluster = started(folder / "repair", DFS_DEAD_AFTER="3")
    try:
        data = os.urandom(FILE_BYTES)
        for number in range(mib * MIB // FILE_BYTES):
            requests.put(f"{cluster.url}fs/{number}", data, timeout=60).raise_for_status()
        victim = cluster.datanodes[0]
        victim.kill()
        shutil.rmtree(victim.env["DFS_FS_ROOT"])
        victim.start()
        began = time.perf_counter()
        cluster.wait_alive(3)
        wait_until(lambda: stored(victim.url) >= mib * MIB // FILE_BYTES, "all blocks are copied", 600)
        dfs = mib * MIB / 1e6 / (time.perf_counter() - began)
    finally:
        cluster.stop()
    source, target = folder / "repair" / "data2" / "blocks", folder / "plain"
    began = time.perf_counter()
    for path in source.glob("*/*"):
        copied = target / path.parent.name / path.name
        copied.parent.mkdir(parents=True, exist_ok=True)
        with path.open("rb") as one, copied.open("wb") as other:
            shutil.copyfileobj(one, other, MIB)
            other.flush()
            os.fsync(other.fileno())
    machine = mib * MIB / 1e6 / (time.perf_counter() - began)
    print(f"repair of {mib} MiB: {dfs:.0f} MB/s; plain copies, each fsynced: {machine:.0f} MB/s ({dfs / machine:.2f})")


def stored(url: str) -> int:
    try:
        text = requests.get(f"{url}/metrics", timeout=10).text
    except requests.RequestException:
        return 0
    return int(float(next(line.split()[1] for line in text.splitlines() if line.startswith("dfs_datanode_blocks "))))


def failover(folder: Path) -> None:
    """Kill a datanode under clients that do not retry, and print how many requests fail and for how long."""
    cluster = started(folder / "failover")
    try:
        data = os.urandom(100_000)
        for number in range(20):
            requests.put(f"{cluster.url}fs/{number}", data, timeout=60).raise_for_status()
        stop, failures, done = threading.Event(), [], [0]

        def client(which: int) -> None:
            number = 0
            while not stop.is_set():
                number += 1
                url = f"{cluster.url}fs/{number % 20}"
                try:
                    if which % 2:
                        requests.get(url, timeout=30).raise_for_status()
                    else:
                        requests.put(f"{url}-{which}", data, timeout=30).raise_for_status()
                except requests.RequestException as error:
                    failures.append((time.perf_counter(), which % 2, str(error)))
                done[0] += 1

        threads = [threading.Thread(target=client, args=(which,)) for which in range(4)]
        for thread in threads:
            thread.start()
        wait_until(lambda: done[0] > 100, "the clients are running")
        killed = time.perf_counter()
        cluster.datanodes[0].kill()
        count = done[0]
        wait_until(lambda: done[0] > count + 1000, "the clients have sent 1,000 more requests", 120)
        stop.set()
        for thread in threads:
            thread.join()
        last = max((when - killed for when, _, _ in failures), default=0.0)
        reads = sum(read for _, read, _ in failures)
        print(
            f"SIGKILL of a datanode: {reads} reads and {len(failures) - reads} writes of {done[0]} failed, "
            f"the last one after {last * 1000:.0f} ms"
        )
    finally:
        cluster.stop()


if __name__ == "__main__":
    main()
