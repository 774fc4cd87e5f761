"""Measure the list of deleted files among a million versions.

The versions, of empty files, are written directly into the store of a stopped cluster. A tenth of them is in `/large`,
and the others are spread over directories of 100. A snapshot has all of the files too.
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

import requests
from msgspec.structs import replace

from bench.load import cpu_s, timed
from bench.scale import CONTENT, fill, running_cluster, seconds_to_serve
from dfslib.model import ROOT, Attr, FileType, InodeId
from dfslib.namenode.history.snapshots import rows, table
from dfslib.tree import keys, records, versions
from dfslib.tree.records import Dentry, encode
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.versions import Ancestor, Author, Held, Reason, Version
from tests.cluster.harness.real_cluster import AT_ONCE, wait_until

_IN_DIRECTORY: Final = 100
_REPEATS: Final = 3
_TIMEOUT_S: Final = 3600.0


def deleted_files(txn: ReadTxn, count: int) -> Iterator[tuple[bytes, bytes]]:
    """Return the keys and values that `count` versions and their directories add or change."""
    root, totals, last = records.get_attr(txn, ROOT), records.get_totals(txn), records.last_inode(txn)
    sizes = {b"large": count // 10} | {b"d%06d" % n: _IN_DIRECTORY for n in range(count * 9 // 10 // _IN_DIRECTORY)}
    now_ns, numbers = time.time_ns(), itertools.count(last + 1)
    stamp, top = versions.age_clock(txn, now_ns), Ancestor(ROOT, b"", root.mode, root.uid, root.gid, b"")

    [snapshot] = table.read_all(txn)
    snapshot = replace(snapshot, last_inode=InodeId(last + len(sizes) + sum(sizes.values())))

    def saved(key: bytes, value: bytes) -> Iterator[tuple[bytes, bytes]]:
        row = rows.Row(snapshot.generation, InodeId(0), 0, value)
        yield rows.row_key(key, row.tag), encode(row)
        yield row.group.prefix + key, b""

    def each() -> Iterator[tuple[bytes, bytes]]:
        for name, size in sizes.items():
            parent = InodeId(next(numbers))
            yield keys.inode(parent), encode(replace(root, ino=parent, nlink=2))
            yield keys.dentry(ROOT, name), encode(Dentry(parent, FileType.DIRECTORY))
            yield keys.name(parent, ROOT, name), b""
            ancestors = top, replace(top, ino=parent, name=name)
            for index in range(size):
                attr = Attr(ino := InodeId(next(numbers)), FileType.FILE, 0o644)
                version = Version(
                    ino, b"file-%06d" % index, now_ns, Reason.DELETED, Author(), attr, ancestors, 1, stamp
                )
                yield keys.inode(ino), encode(replace(attr, nlink=0, parent=parent))
                yield (key := keys.version(parent, version.name, now_ns)), encode(version)
                yield keys.version_id(ino), key
                yield versions.ranked_key(version), b""
                yield from saved(keys.dentry(parent, version.name), encode(Dentry(ino, FileType.FILE)))
                yield from saved(keys.inode(ino), encode(attr))
        yield keys.snapshot(snapshot.slot), encode(snapshot)
        yield keys.NEWEST_SNAPSHOTS, encode(table.find_newest([snapshot]))
        yield keys.inode(ROOT), encode(replace(root, nlink=root.nlink + len(sizes)))
        yield keys.TOTALS, encode(replace(totals, directories=totals.directories + len(sizes)))
        yield keys.held(InodeId(0)), encode(Held(sum(sizes.values())))
        yield keys.LAST_INODE, encode(next(numbers))

    return each()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--thousands", type=int, default=1000, help="thousands of versions")
    count = parser.parse_args().thousands * 1000
    with running_cluster(DFS_AUTO_SNAPSHOTS="false") as cluster:
        requests.put(f"{cluster.url}fs/seed", CONTENT, timeout=60).raise_for_status()
        requests.post(f"{cluster.url}snapshots/?name=before", timeout=60).raise_for_status()
        cluster.namenode.stop()
        for name in (*AT_ONCE, "DFS_NEW_CLUSTER"):
            del cluster.namenode.env[name]
        checkpoints = partial((cluster.folder / "data1" / "metadata").glob, "checkpoint-*[0-9]")
        before = set(checkpoints())
        fill(Path(cluster.namenode.env["DFS_DB_PATH"]), count, deleted_files)
        seconds_to_serve(cluster, "/fs/seed")
        wait_until(lambda: set(checkpoints()) - before, "a datanode has a checkpoint", _TIMEOUT_S, pause_s=1.0)
        for target in ("d000001?op=deleted", "large?op=deleted&limit=1000", "large?op=deleted", "?op=deleted"):
            get = partial(requests.get, f"{cluster.url}history/{target}", timeout=_TIMEOUT_S)
            count, began_s = len(get().json()["versions"]), cpu_s(cluster.namenode.pid)
            took_s = statistics.median(timed(get) for _ in range(_REPEATS))
            used_s = (cpu_s(cluster.namenode.pid) - began_s) / _REPEATS
            print(
                f"/{target}: {count:,} entries in {took_s:.3f} s, with {used_s:.3f} s of the namenode's CPU", flush=True
            )


if __name__ == "__main__":
    main()
