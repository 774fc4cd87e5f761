"""Measure a namenode with millions of files: start, lookups, checkpoints and restore.

The files are written directly into the store of a stopped cluster, as copies of one small file, 1,000 per directory.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import mmap
import os
import random
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import lmdb
import requests
import uvloop
from msgspec.structs import replace

from bench.load import Address, Connections, cpu_s, request, run
from dfslib.model import ROOT, FileType, InodeId
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.tree import keys, lookup, records
from dfslib.tree.records import Dentry, Totals, encode
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.transactions.hash_chain import LINEAGE, Digest, decode_lineage
from tests.cluster.harness.real_cluster import AT_ONCE, Cluster, wait_until

CONTENT: Final = b"x" * 1000
IN_DIRECTORY: Final = 1000
CLIENTS: Final = 16
_BATCH: Final = 1_000_000
_LOOKUPS: Final = 1000
_MAP_LOCKED: Final = 0x2000
"""The mmap(2) flag."""
_TURNS: Final = 10
_WORK_S: Final = 30.0
_TIMEOUT_S: Final = 3600.0
_names = itertools.count()


def path_of(number: int) -> str:
    return f"/fs/d{number // IN_DIRECTORY:06}/file-{number % IN_DIRECTORY:03}"


def copies_of_seed(txn: ReadTxn, files: int) -> Iterator[tuple[bytes, bytes]]:
    """Return the keys and values that `files` copies of `/seed` add or change, sorted within each kind of key."""
    root, seed = records.get_attr(txn, ROOT), lookup.find(txn, lookup.TreePath([b"seed"]))
    chunk = records.get_page(txn, seed.ino, 0)
    block, totals = chunk[0].block, records.get_totals(txn)
    record, first = records.used_block(txn, block), records.last_inode(txn) + 1
    directories = [InodeId(ino) for ino in range(first, first + files // IN_DIRECTORY)]
    inodes = range(directories[-1] + 1, directories[-1] + 1 + files)
    changed = {
        keys.inode(ROOT): encode(replace(root, nlink=root.nlink + len(directories))),
        keys.block(block): encode(replace(record, live=record.live + files * seed.size)),
        keys.TOTALS: encode(
            Totals(totals.files + files, totals.directories + len(directories), totals.bytes + files * seed.size)
        ),
        keys.LAST_INODE: encode(inodes[-1]),
    }
    extents = encode(chunk)
    return itertools.chain(
        changed.items(),
        (
            (keys.dentry(ROOT, b"d%06d" % number), encode(Dentry(ino, FileType.DIRECTORY)))
            for number, ino in enumerate(directories)
        ),
        (
            (
                keys.dentry(directories[number // IN_DIRECTORY], b"file-%03d" % (number % IN_DIRECTORY)),
                encode(Dentry(InodeId(ino), FileType.FILE)),
            )
            for number, ino in enumerate(inodes)
        ),
        ((keys.chunk(InodeId(ino), 0), extents) for ino in inodes),
        ((keys.inode(ino), encode(replace(root, ino=ino, nlink=2))) for ino in directories),
        ((keys.inode(InodeId(ino)), encode(replace(seed, ino=InodeId(ino)))) for ino in inodes),
        ((keys.name(ino, ROOT, b"d%06d" % number), b"") for number, ino in enumerate(directories)),
        (
            (keys.name(InodeId(ino), directories[number // IN_DIRECTORY], b"file-%03d" % (number % IN_DIRECTORY)), b"")
            for number, ino in enumerate(inodes)
        ),
        ((keys.reference(block, InodeId(ino), 0), b"") for ino in inodes),
    )


def fill(
    folder: Path, files: int, make: Callable[[ReadTxn, int], Iterator[tuple[bytes, bytes]]] = copies_of_seed
) -> None:
    """Add the files to the store, and update its hash chain as if clients had committed them."""
    with lmdb.open(str(folder), map_size=1 << 37, sync=False) as env:
        with env.begin() as txn:
            seeded = LmdbTxn(txn)
            head, rest = decode_lineage(seeded.get(LINEAGE) or b""), make(seeded, files)
        digest = Digest(head.digest)
        while batch := list(itertools.islice(rest, _BATCH)):
            with env.begin(write=True) as txn:
                store = LmdbTxn(txn)
                for key, value in batch:
                    digest.change(key, store.write(key, value), value)
                store.write(LINEAGE, encode(replace(head, number=store.number, digest=digest.value)))
        env.sync(True)


class Latencies(NamedTuple):
    """The request rate, and the median and 99th percentile of the latency."""

    rate: float
    median_s: float
    p99_s: float

    def __str__(self) -> str:
        return f"{self.rate:,.0f}/s, median {self.median_s * 1e3:.1f} ms, p99 {self.p99_s * 1e3:.1f} ms"


def work(cluster: Cluster, files: int, keep_running: Callable[[], bool]) -> Latencies:
    """Run clients while `keep_running()` is true. Each repeatedly looks up three files and creates a directory."""
    address, waits = Address.of(cluster.url), []

    async def client() -> None:
        connections = Connections()
        while keep_running():
            paths = [path_of(random.randrange(files)) for _ in range(3)]
            made = request("POST", f"{paths[-1]}-{next(_names)}?op=mkdir", b"")
            for message in (*(request("HEAD", path) for path in paths), made):
                began_s = time.perf_counter()
                status, head, _ = await connections.send(address, message)
                assert status < 300, head
                waits.append(time.perf_counter() - began_s)
        connections.close()

    async def all_clients() -> None:
        await asyncio.gather(*(client() for _ in range(CLIENTS)))

    began_s = time.perf_counter()
    uvloop.run(all_clients())
    shares = statistics.quantiles(waits, n=100)
    return Latencies(len(waits) / (time.perf_counter() - began_s), shares[49], shares[98])


def lookups(cluster: Cluster, files: int) -> str:
    """Compare the CPU time of lookups with that of a namenode with one file, in turns."""
    empty = Cluster(Path(tempfile.mkdtemp(dir=cluster.folder)), 3)
    used_s, before = {cluster: 0.0, empty: 0.0}, cold_pages(cluster)
    try:
        empty.start()
        requests.put(f"{empty.namenode.url}{path_of(0)}?parents=true", CONTENT, timeout=60).raise_for_status()
        for one, among in [(cluster, files), (empty, 1)] * _TURNS:
            messages = [request("HEAD", path_of(random.randrange(among))) for _ in range(_LOOKUPS)]
            before_s = cpu_s(one.namenode.pid)
            run(Address.of(one.url), messages, CLIENTS)
            used_s[one] += cpu_s(one.namenode.pid) - before_s
    finally:
        empty.stop()
    full_us, empty_us = (seconds / _TURNS / _LOOKUPS * 1e6 for seconds in used_s.values())
    pages = (cold_pages(cluster) - before) / _TURNS / _LOOKUPS
    return (
        f"{full_us:.0f} µs of CPU time and {pages:.2f} cold pages each, {empty_us:.0f} µs with one file: "
        f"{full_us / empty_us:.2f} times"
    )


def cold_pages(cluster: Cluster) -> int:
    """Return the namenode's number of major page faults (`majflt` in proc_pid_stat(5))."""
    return int(Path(f"/proc/{cluster.namenode.pid}/stat").read_text().rpartition(")")[2].split()[9])


def cold_page_us(store: Path) -> float:
    """Evict the store from the page cache, and return the CPU microseconds that reading one mapped page takes."""
    with store.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        pages.madvise(mmap.MADV_RANDOM)
        places = random.sample(range(0, len(pages), mmap.PAGESIZE), min(_LOOKUPS, len(pages) // mmap.PAGESIZE))
        began_s = time.thread_time()
        for place in places:
            _ = pages[place]
        return (time.thread_time() - began_s) / len(places) * 1e6


def cached_lookups(cluster: Cluster, files: int, store: Path) -> str:
    """Measure lookups with the store locked into memory, because some machines evict pages soon after reading them."""
    with store.open("rb") as file:
        try:
            pages = mmap.mmap(file.fileno(), 0, flags=mmap.MAP_SHARED | _MAP_LOCKED, prot=mmap.PROT_READ)
        except OSError as error:
            return f"not measured: `ulimit -l` is below the store's size ({error})"
        with pages:
            return lookups(cluster, files)


def seconds_to_serve(cluster: Cluster, path: str) -> float:
    """Start the namenode, and return the seconds until a file can be read."""

    def reads() -> bool:
        try:
            return requests.get(cluster.namenode.url + path, timeout=30).content == CONTENT
        except requests.RequestException:
            return False

    began_s = time.perf_counter()
    cluster.namenode.start()
    wait_until(reads, "a file can be read", _TIMEOUT_S, pause_s=0.2)
    return time.perf_counter() - began_s


def anonymous_mib(cluster: Cluster) -> int:
    """Return the namenode's anonymous memory. RSS would also count the mapped store."""
    status = Path(f"/proc/{cluster.namenode.pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) >> 10


def store_mib(folder: Path) -> int:
    return (folder / DATA).stat().st_size >> 20


def restore(cluster: Cluster, files: int) -> str:
    """Kill the namenode, delete its directory, and measure the restore from the datanodes."""
    folder = Path(cluster.namenode.env["DFS_DB_PATH"])
    cluster.namenode.kill()
    shutil.rmtree(folder)
    took_s = seconds_to_serve(cluster, path_of(files - 1))
    used_s = cpu_s(cluster.namenode.pid)
    found = requests.get(f"{cluster.url}cluster/df", timeout=60).json()["files"]
    assert found == files + 1, f"{found} files are restored"
    return (
        f"{took_s:.1f} s, {files / took_s:,.0f} files/s; {used_s:.1f} s of CPU time; "
        f"the store has {store_mib(folder):,} MiB, RssAnon: {anonymous_mib(cluster)} MiB"
    )


def is_followed(cluster: Cluster) -> bool:
    """Return whether a datanode keeps the standby log."""
    return bool(requests.get(f"{cluster.url}cluster", timeout=60).json()["metadata"]["log_copy"])


def measure(cluster: Cluster, files: int) -> None:
    folder, last = Path(cluster.namenode.env["DFS_DB_PATH"]), path_of(files - 1)

    def checkpoints(epoch: int = 0) -> set[Path]:
        return set((cluster.folder / "data1" / "metadata").glob(f"checkpoint-{epoch:06}-*[0-9]"))

    requests.put(f"{cluster.url}fs/seed", CONTENT, timeout=60).raise_for_status()
    cluster.namenode.stop()
    for name in (*AT_ONCE, "DFS_NEW_CLUSTER"):
        del cluster.namenode.env[name]
    began_s, before = time.perf_counter(), checkpoints()
    fill(folder, files)
    print(f"{files:,} files written in {time.perf_counter() - began_s:.0f} s: {store_mib(folder):,} MiB")
    print(f"start: {seconds_to_serve(cluster, last):.1f} s")
    began_s = time.perf_counter()
    wait_until(lambda: checkpoints() - before, "a datanode has a checkpoint", _TIMEOUT_S, pause_s=1.0)
    (made,) = checkpoints() - before
    print(f"checkpoint of {made.stat().st_size >> 20} MiB on a datanode after {time.perf_counter() - began_s:.0f} s")
    page_us = cold_page_us(folder / DATA)
    print(f"lookups, cold: {lookups(cluster, files)}; one cold page alone: {page_us:.0f} µs")
    print("lookups, cached:", cached_lookups(cluster, files, folder / DATA))
    wait_until(lambda: is_followed(cluster), "a datanode follows the log", _TIMEOUT_S)
    began_s = time.perf_counter()
    print(f"{CLIENTS} clients: {work(cluster, files, lambda: time.perf_counter() < began_s + _WORK_S)}")
    print(f"RssAnon: {anonymous_mib(cluster)} MiB")
    cluster.namenode.kill()
    before = checkpoints()
    print(f"start after SIGKILL: {seconds_to_serve(cluster, last):.1f} s")
    wait_until(lambda: is_followed(cluster), "a datanode follows the log", _TIMEOUT_S)
    began_s = time.perf_counter()
    during = work(cluster, files, lambda: time.perf_counter() < began_s + _WORK_S and checkpoints() <= before)
    print(f"{CLIENTS} clients during a checkpoint: {during}; the store has {store_mib(folder):,} MiB")
    print("restore of a checkpoint and the log after it:", restore(cluster, files))
    wait_until(lambda: checkpoints(epoch=1), "a datanode has a checkpoint", _TIMEOUT_S, pause_s=1.0)
    print("restore of a checkpoint alone:", restore(cluster, files))


@contextmanager
def running_cluster(**settings: str) -> Iterator[Cluster]:
    """Run three datanodes and a namenode in a temporary directory, and print their logs if the block fails."""
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path.cwd()) as folder:
        cluster = Cluster(Path(folder), 3, **AT_ONCE, **settings)
        cluster.start()
        try:
            yield cluster
        except BaseException:
            print(cluster.logs())
            raise
        finally:
            cluster.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--thousands", type=int, default=20_000, help="thousands of files (default: 20000, 10 GB)")
    files = parser.parse_args().thousands * IN_DIRECTORY
    with running_cluster() as cluster:
        measure(cluster, files)


if __name__ == "__main__":
    main()
