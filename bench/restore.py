"""`python -m bench.restore FILE`: the time in which a checkpoint that has come from a datanode fills an empty store.

Where the file is missing it is made, of the files of `bench.scale`: so two builds can be given the same one.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import tempfile
import time
from pathlib import Path

import requests

from bench.scale import CONTENT, IN_DIRECTORY, fill
from dfslib.namenode.namespace import records
from dfslib.namenode.recovery.backup import Backup, recover_from
from dfslib.namenode.recovery.journal import Journal
from dfslib.namenode.recovery.recent import Recent
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_check import check_file
from dfslib.namenode.store.checkpoint_format import Header, name_of, read_header
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime import serving
from dfslib.runtime.system import DISK, SYSTEM
from tests.cluster.real_cluster import AT_ONCE, Cluster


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


def measure(folder: Path, path: Path) -> None:
    engine = LmdbEngine(folder, SYSTEM)
    recent = Recent(folder / "recent", SYSTEM.disk, SYSTEM.executor)
    engine.journal(Journal(time.time_ns, recent, SYSTEM.executor).committed)
    gc.freeze()  # as a server does
    gc.set_threshold(serving._YOUNG_OBJECTS)
    with path.open("rb") as file:
        header = read_header(file)
    began_s, before_s = time.perf_counter(), time.process_time()
    check_file(path, name_of(header), header.cluster_id)
    asyncio.run(recover_from(engine, Backup(path, 0, header, 0), [], time.time_ns(), lambda _: None))
    took_s, used_s = time.perf_counter() - began_s, time.process_time() - before_s
    files = engine.read(records.get_totals).files
    engine.close()
    print(
        f"{took_s:.2f} s, {files / took_s:,.0f} files/s; CPU time {used_s:.2f} s, "
        f"and {sum(os.times()[2:4]):.2f} s of children; {(folder / DATA).stat().st_size >> 20} MiB"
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
