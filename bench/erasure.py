"""Compare 4+2 erasure coding with three replicas: disk use, reads, encoding and rebuilding.

Two clusters of seven datanodes hold the same data, one encoded and one replicated, and take turns in each round. The
rate limits are lifted and the block files are in the page cache. CPU time is that of all servers and the mount.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import requests

from bench.load import cpu_s, timed
from bench.local import in_order
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, wait_until
from tests.cluster.harness.s3_gateway import running_gateway
from tests.mount.real_mount import Mount

_PIECE: Final = 1 << 20
_SMALL_BYTES: Final = 16 << 10
_SMALL_FILES: Final = 2000
_UNLIMITED: Final = "100GiB"
_PARTS: Final = ("disk", "reads", "repair")
_wait = partial(wait_until, deadline_s=300, pause_s=0.2)


class Cost(NamedTuple):
    size: int
    elapsed_s: float
    cpu_s: float


class Side:
    """A running cluster whose files are in the bucket `bench`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.client = HttpNameNode(cluster.url)
        self.client.makedirs("/buckets/bench")

    def cpu_s(self, *others: int) -> float:
        return cpu_s(*(server.pid for server in self.cluster.servers if server.running()), *others)

    def blocks(self) -> set[Path]:
        folders = [Path(node.env["DFS_FS_ROOT"]) for node in self.cluster.datanodes if node.running()]
        return {path for folder in folders for path in folder.glob("blocks/*/*")}

    def used_bytes(self) -> int:
        """Return the disk space of the block files, once all garbage is deleted."""
        _wait(lambda: not self.client.status().garbage_blocks, "the garbage is collected")
        _wait(lambda: len(self.blocks()) == self.replicas(), "the datanodes have only the blocks in use")
        return sum(path.stat().st_blocks * 512 for path in self.blocks())

    def replicas(self) -> int:
        status, blocks = self.client.erasure_status(), self.client.fsck().blocks
        return 6 * status.stripes + 3 * (blocks - 6 * status.stripes)

    def store(self, files: dict[str, bytes]) -> None:
        """Replace the bucket's content with these files, as replicas."""
        self.client.rm("/buckets/bench", recursive=True)
        _wait(lambda: not self.blocks(), "the old blocks are deleted")
        self.client.mkdir("/buckets/bench")
        for name, data in files.items():
            self.client.write_bytes(f"/buckets/bench/{name}", data)
        size = sum(map(len, files.values()))
        _wait(lambda: sum(node.used for node in self.client.status().nodes) >= 3 * size, "the replicas are stored")
        os.sync()

    def encode(self) -> None:
        self.client.enable_erasure_coding("/buckets/bench", "4+2", after_s=0)

        def is_done() -> bool:
            status = self.client.erasure_status()
            return status.counted and status.stripes > 0 and not status.waiting_bytes

        _wait(is_done, "everything is encoded")

    def writing(self, work: Callable[[], None]) -> Cost:
        """Measure background work, from the creation of its first block file until its last is durable.

        That leaves out the seconds until the namenode's next scan. The CPU time includes them.
        """
        before, began_s = self.blocks(), self.cpu_s()
        work()
        used_s, new = self.cpu_s() - began_s, self.blocks() - before
        lines = subprocess.check_output(["stat", "--format=%.9W %.9Z %s", *new], text=True).splitlines()
        created, renamed, sizes = zip(*(map(float, line.split()) for line in lines), strict=True)
        if not min(created):
            raise SystemExit("this file system does not record when files are created")
        return Cost(int(sum(sizes)), max(renamed) - min(created), used_s)

    def replace_fullest_datanode(self) -> Cost:
        """Lose a datanode for good, measure the repair, and add an empty datanode."""
        lost = max(self.client.status().nodes, key=lambda node: node.used)
        server = next(node for node in self.cluster.datanodes if node.url == lost.url.rstrip("/"))
        server.kill()
        self.cluster.wait_alive()

        def repair() -> None:
            self.client.forget(lost.id)
            _wait(lambda: self.client.fsck().healthy, "the blocks are repaired")

        cost = self.writing(repair)
        server.env["DFS_FS_ROOT"] += "-new"
        server.start()
        self.cluster.wait_alive()
        return cost

    def download(self, url: str, size: int, *others: int) -> Cost:
        def get() -> None:
            with requests.get(url, stream=True, timeout=60) as answer:
                answer.raise_for_status()
                if sum(map(len, answer.iter_content(_PIECE))) != size:
                    raise SystemExit(f"{url} has the wrong size")

        began_s = self.cpu_s(*others)
        return Cost(size, timed(get), self.cpu_s(*others) - began_s)

    def read_on_new_mount(self, size: int) -> Cost:
        mount = Mount(self.cluster.url, self.cluster.folder / "mount")
        mount.sockets = "off"
        try:
            mount.start()
            began_s = self.cpu_s(mount.pid)
            elapsed_s = timed(lambda: in_order(mount.path / "buckets/bench/file"))
            return Cost(size, elapsed_s, self.cpu_s(mount.pid) - began_s)
        finally:
            mount.clean_up()

    @contextmanager
    def readers(self, size: int) -> Iterator[dict[str, Callable[[], Cost]]]:
        """Yield the ways to read the file. None reads a datanode's disk directly, as if each had its own host."""
        with running_gateway(self.cluster, DFS_LOCAL_SOCKET="off") as gateway:
            self.client.set_bucket_public("bench", True)
            yield {
                "HTTP": partial(self.download, f"{self.cluster.url}fs/buckets/bench/file", size),
                "mount": partial(self.read_on_new_mount, size),
                "S3": partial(self.download, f"{gateway.url}/bench/file", size, gateway.pid),
            }


@contextmanager
def running(folder: Path) -> Iterator[Side]:
    folder.mkdir()
    cluster = Cluster(
        folder, 7, DFS_REPLICATION="3", DFS_GARBAGE_DELAY="1", DFS_AUTO_SNAPSHOTS="false", DFS_EC_RATE=_UNLIMITED,
        DFS_BALANCE_RATE="off", DFS_DEAD_AFTER="3600",
    )  # fmt: skip
    for datanode in cluster.datanodes:
        datanode.env |= {"DFS_FAILURE_DOMAIN": datanode.name, "DFS_REPAIR_RATE": _UNLIMITED}
    try:
        cluster.start()
        yield Side(cluster)
    finally:
        cluster.stop()


def report(title: str, pairs: list[tuple[Cost, Cost]]) -> None:
    """Print the medians of (encoded, replicated) measurements, and the median and range of the rounds' ratios."""
    rates = [[one.size / one.elapsed_s / 1e6 for one in pair] for pair in pairs]
    coded, plain = map(statistics.median, zip(*rates, strict=True))
    ratios = [one / other for one, other in rates]
    coded_cpu, plain_cpu = (
        sum(one.cpu_s for one in side) / sum(one.size for one in side) * 1e9 for side in zip(*pairs, strict=True)
    )
    print(
        f"{title:34} {coded:5.0f} / {plain:5.0f} MB/s, ratio {statistics.median(ratios):.2f} "
        f"({min(ratios):.2f}-{max(ratios):.2f}); CPU {coded_cpu:.2f} / {plain_cpu:.2f} s/GB",
        flush=True,
    )


def disk_use(coded: Side, data: bytes) -> None:
    small = {str(number): os.urandom(_SMALL_BYTES) for number in range(_SMALL_FILES)}
    for title, files in (("one large file", {"file": data}), (f"{_SMALL_FILES} files of 16 KiB", small)):
        coded.store(files)
        coded.encode()
        print(f"disk used by {title}: {coded.used_bytes() / sum(map(len, files.values())):.3f} times", flush=True)


def repair(coded: Side, plain: Side, data: bytes, rounds: int) -> None:
    encodings, rebuilds = [], []
    for _ in range(rounds):
        for side in (coded, plain):
            side.store({"file": data})
        encoding = coded.writing(coded.encode)._replace(size=len(data))
        coded.used_bytes()
        copying = plain.replace_fullest_datanode()
        encodings.append((encoding, copying))
        rebuilds.append((coded.replace_fullest_datanode(), copying))
    report("encoding, per byte of data", encodings)
    report("rebuilding, per byte written", rebuilds)


def reads(coded: Side, plain: Side, data: bytes, rounds: int) -> None:
    for side in (coded, plain):
        side.store({"file": data})
    coded.encode()
    coded.used_bytes()
    with coded.readers(len(data)) as first, plain.readers(len(data)) as second:
        for state, stopped in (("healthy", 0), ("2 datanodes down", 2)):
            for datanode in coded.cluster.datanodes[:stopped]:
                datanode.kill()
            coded.cluster.wait_alive()
            for way in first:
                pairs = [(first[way](), second[way]()) for _ in range(rounds + 1)]
                report(f"{way} read, {state}", pairs[1:])  # the first round opens the connections


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=512, help="size of the large file (default: 512)")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--only", choices=_PARTS, nargs="+", default=_PARTS, help="default: all")
    args = parser.parse_args()
    data = os.urandom(args.mib << 20)
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path.cwd()) as name, ExitStack() as stack:
        coded = stack.enter_context(running(Path(name) / "coded"))
        plain = stack.enter_context(running(Path(name) / "plain"))
        if "disk" in args.only:
            disk_use(coded, data)
        if "repair" in args.only:
            repair(coded, plain, data, args.rounds)
        if "reads" in args.only:  # last, because it leaves datanodes down
            reads(coded, plain, data, args.rounds)


if __name__ == "__main__":
    main()
