"""`python -m bench.restore FILE`: the time in which a checkpoint is checked, and fills an empty store.

Where the file is missing it is made, of the files of `bench.scale`: so two builds can be given the same one.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import requests

from bench.scale import CONTENT, IN_DIRECTORY, fill
from dfslib.namenode.checkpoint.backup import examine, recover_from
from dfslib.namenode.checkpoint.format import Header, check, name_of
from dfslib.namenode.checkpoint.journal import Journal
from dfslib.namenode.checkpoint.recent import Recent
from dfslib.namenode.checkpoint.snapshot import write_snapshot
from dfslib.namenode.metadata.environment import DATA
from dfslib.namenode.metadata.lmdb_engine import LmdbEngine
from dfslib.namenode.namespace import records
from dfslib.runtime.system import DISK, SYSTEM
from tests.cluster.real_cluster import AT_ONCE, Cluster

T = TypeVar("T")


def make_checkpoint(folder: Path, files: int, path: Path) -> None:
    cluster = Cluster(folder, 3, **AT_ONCE)
    cluster.start()
    try:
        requests.put(f"{cluster.url}fs/seed", CONTENT, timeout=60).raise_for_status()
    finally:
        cluster.stop()
    store = Path(cluster.namenode.env["DFS_DB_PATH"])
    fill(store, files)
    engine = LmdbEngine(store, SYSTEM)
    record = engine.read(records.get_cluster)
    assert record is not None
    about = Header("checkpoint", record.cluster_id, record.epoch, 0, 0, time.time_ns())
    engine.read(lambda txn: write_snapshot(txn, about, path, DISK))
    engine.close()


def timed(work: Callable[[], T]) -> tuple[T, float, float]:
    """Its result, and its seconds of CPU time and on the clock."""
    cpu_s, clock_s = time.process_time(), time.perf_counter()
    return work(), time.process_time() - cpu_s, time.perf_counter() - clock_s


def measure(folder: Path, path: Path) -> None:
    engine = LmdbEngine(folder, SYSTEM)
    recent = Recent(folder / "recent", SYSTEM.disk, SYSTEM.executor)
    engine.journal(Journal(time.time_ns, recent, SYSTEM.executor).committed)
    gc.freeze()  # as a server does
    backup, *as_backup = timed(lambda: examine(path))
    with path.open("rb") as file:
        _, *as_copy = timed(lambda: check(file, name_of(backup.header), backup.header.cluster_id, add_up=False))
    _, cpu_s, clock_s = timed(lambda: asyncio.run(recover_from(engine, backup, [], time.time_ns(), lambda _: None)))
    engine.close()
    size_mib = (folder / DATA).stat().st_size >> 20
    print(f"written in {cpu_s:.2f} s of CPU time, {clock_s:.2f} s on the clock: {size_mib} MiB")
    for what, (check_cpu_s, check_clock_s) in (("a datanode's copy", as_copy), ("a backup", as_backup)):
        print(
            f"as {what}, checked in {check_cpu_s:.2f} s: {backup.files / (check_cpu_s + cpu_s):,.0f} files/s of CPU "
            f"time, {backup.files / (check_clock_s + clock_s):,.0f} on the clock"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path, help="a checkpoint or a backup")
    parser.add_argument("--thousands", type=int, default=200, help="of files, where it is made (default: 200)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path.cwd()) as folder:
        if not args.file.exists():
            make_checkpoint(Path(folder), args.thousands * IN_DIRECTORY, args.file)
        measure(Path(folder) / "restored", args.file)


if __name__ == "__main__":
    main()
