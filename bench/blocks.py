"""Measure how a namenode with millions of blocks handles the death of a datanode.

The store is filled directly: files of 16 blocks, with three replicas on 20 datanodes. The longest step of the event
loop is reported in both wall time and CPU time, because other programs can delay the loop.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

import lmdb

from dfslib.model import BLOCK_SIZE, ROOT, Attr, BlockId, Extent, FileType, InodeId, NodeId
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.blocks.reconcile import Page, reconcile
from dfslib.namenode.blocks.repair.survey import Survey
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.system import SYSTEM
from dfslib.tree import holders, keys
from dfslib.tree.copies import wanted_copies
from dfslib.tree.records import BlockRecord, IndexRecord, NodeRecord, encode
from dfslib.tree.transactions.hash_chain import LINEAGE, RUNS
from dfslib.tree.transactions.history import Lineage, Timeline
from dfslib.wire.messages import HeartbeatRequest, JoinRequest

NODES: Final = sorted((NodeId(f"{number:032x}") for number in range(1, 21)), key=keys.node_number)
"""Sorted as in the index."""
COPIES: Final = 3
FILE_BLOCKS: Final = 16
FIRST_INODE: Final = 2
ONLY_TWO: Final = 1000
"""One block in this many has only two replicas, and so is urgent after a death. A multiple of the node count."""
BATCH: Final = 1_000_000
PAGE: Final = 5000
RUN: Final = b"bench---"
LOOK_S: Final = 30.0
_TURN_S: Final = 0.001


def block_of(number: int) -> BlockId:
    return BlockId((number + 1) << 20)


def nodes_of(number: int) -> tuple[NodeId, ...]:
    copies = COPIES - 1 if number % ONLY_TWO == ONLY_TWO - 1 else COPIES
    return tuple(NODES[(number * 7 + 3 * copy) % len(NODES)] for copy in range(copies))


def held_by(node: NodeId, count: int) -> Iterator[int]:
    """Return the numbers of the blocks on `node`, in ascending order."""
    places = [number for number in range(ONLY_TWO) if node in nodes_of(number)]
    return (number for first in range(0, count, ONLY_TWO) for place in places if (number := first + place) < count)


def contents(count: int, *, with_indexes: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield all keys and values of the store, sorted by key."""
    for number in range(count):
        yield keys.block(block_of(number)), encode(BlockRecord(BLOCK_SIZE, 1, BLOCK_SIZE, nodes_of(number)))
    for number in range(count):
        extent = Extent(number % FILE_BLOCKS * BLOCK_SIZE, BLOCK_SIZE, block_of(number))
        yield keys.chunk(inode_of(number), number % FILE_BLOCKS), encode([extent])
    for node in NODES if with_indexes else ():
        node_number = keys.node_number(node)
        yield from ((keys.holding(node_number, block_of(number)), b"") for number in held_by(node, count))
    yield keys.inode(ROOT), encode(Attr(ROOT, FileType.DIRECTORY, 0o755))
    for number in range(0, count, FILE_BLOCKS):
        size = min(FILE_BLOCKS, count - number) * BLOCK_SIZE
        yield keys.inode(inode_of(number)), encode(Attr(inode_of(number), FileType.FILE, 0o644, size=size))
    for node in sorted(NODES):
        yield keys.node(node), encode(NodeRecord(node, "", "", 1, 0, 0, 0))
    for number in range(count):
        yield keys.reference(block_of(number), inode_of(number), number % FILE_BLOCKS * BLOCK_SIZE), b""
    if with_indexes:
        yield keys.INDEX, encode(IndexRecord(RUN, True, COPIES, tuple(sorted(NODES)), None))


def inode_of(number: int) -> InodeId:
    return InodeId(FIRST_INODE + number // FILE_BLOCKS)


def fill(folder: Path, count: int, *, with_indexes: bool) -> None:
    folder.mkdir()
    env = lmdb.open(str(folder), map_size=1 << 37, sync=False)
    rest = contents(count, with_indexes=with_indexes)
    number = 1
    while batch := list(islice(rest, BATCH)):
        with env.begin(write=True) as txn:
            txn.cursor().putmulti(batch, append=True)
            number = txn.id()
    with env.begin(write=True) as txn:  # without this record, opening the store would hash all keys
        txn.put(LINEAGE, encode(Lineage(RUN, number + 1, bytes(16), bytes(16), 0)))
        txn.put(RUNS, encode((Timeline(RUN, 1, b""),)))
    env.sync(True)
    env.close()


class Loop:
    """Monitors the event loop and records the longest time for which it was blocked."""

    def __init__(self) -> None:
        self.wall_s = self.cpu_s = 0.0

    async def watch(self) -> None:
        while True:
            wall_s, cpu_s = time.perf_counter(), time.thread_time()
            await asyncio.sleep(_TURN_S)
            self.wall_s = max(self.wall_s, time.perf_counter() - wall_s - _TURN_S)
            self.cpu_s = max(self.cpu_s, time.thread_time() - cpu_s)

    def __str__(self) -> str:
        return f"longest event loop step {self.wall_s * 1e3:.1f} ms, {self.cpu_s * 1e3:.1f} ms of CPU time"


class Namenode:
    def __init__(self, folder: Path) -> None:
        began_s = time.perf_counter()
        self.engine = LmdbEngine(folder, SYSTEM)
        print(f"opened in {time.perf_counter() - began_s:.2f} s")
        self.shift_s = 0.0
        self.registry, self.orders = Registry(5, 60), Orders()
        self.repair = Repair(
            self.engine, self.registry, self.orders, lambda txn, block: wanted_copies(txn, block, COPIES),
            self.now_s, lambda: False, lambda: self.survey.is_kept,
        )  # fmt: skip
        self.survey = Survey(self.engine, COPIES, self.now_s, self.repair.changed)
        for node in NODES:
            request = JoinRequest(node, "", 1, 1, "", "", 1 << 50, 0, 1 << 50, 0)
            joined = self.registry.join(request, f"http://{node}:1", self.now_s(), 0)
            self.registry.report(joined, self.now_s(), first=True, last=True)

    def now_s(self) -> float:
        return time.monotonic() + self.shift_s

    def send_heartbeats(self, nodes: list[NodeId]) -> None:
        for node in nodes:
            self.registry.heartbeat(HeartbeatRequest(node, 1 << 50, 0, 1 << 50, 0), self.now_s(), 0)


async def death(folder: Path) -> None:
    """Let one datanode miss its heartbeats for a minute, and measure repair. The ordered copies never complete."""
    namenode = Namenode(folder)
    await namenode.survey.run_once()
    await namenode.repair.run_once()
    loop = Loop()
    watching = asyncio.create_task(loop.watch())
    namenode.shift_s = 61
    namenode.send_heartbeats(NODES[1:])
    began_s = time.perf_counter()
    repairing = asyncio.create_task(namenode.repair.run_once())
    while not namenode.repair.progress.running:  # noqa: ASYNC110 - repair has no event to wait for
        await asyncio.sleep(0)
    print(f"first copy ordered {time.perf_counter() - began_s:.3f} s after the death")
    urgent, urgent_s = namenode.repair._scanner._urgent, None
    while time.perf_counter() - began_s < LOOK_S:
        if repairing.done():
            await repairing
            await asyncio.sleep(0.1)
            namenode.send_heartbeats(NODES[1:])
            repairing = asyncio.create_task(namenode.repair.run_once())
        if urgent_s is None and not urgent.is_under_way:
            urgent_s = time.perf_counter() - began_s
            print(f"all blocks with one copy left found after {urgent_s:.1f} s")
        await asyncio.sleep(0.01)
    await repairing
    progress = namenode.repair.progress
    print(f"{progress.running} copies run, {progress.waiting} wait")
    print(loop)
    watching.cancel()
    held = namenode.engine.read(lambda txn: list(islice(holders.scan_held(txn, NODES[2]), PAGE)))
    page = Page(0, held, False, 0.0)
    for is_indexed in (False, True):
        look = partial(reconcile, node=NODES[2], page=page, in_flight=InFlight(time.monotonic), is_indexed=is_indexed)
        took_s = await timed(lambda look=look: namenode.engine.transact(look))  # type: ignore[misc]
        print(
            f"a page of {PAGE} blocks of a report: {took_s * 1e3:.1f} ms {'by' if is_indexed else 'without'} the index"
        )
    namenode.engine.close()


async def timed(call: Callable[[], Awaitable[object]]) -> float:
    began_s = time.perf_counter()
    await call()
    return time.perf_counter() - began_s


async def build_indexes(folder: Path, count: int) -> None:
    """Measure building the block indexes of a store that has none."""
    namenode = Namenode(folder)
    loop = Loop()
    watching = asyncio.create_task(loop.watch())
    cpu_s = time.process_time()
    took_s = await timed(namenode.survey.run_once)
    cpu_s = time.process_time() - cpu_s
    watching.cancel()
    print(f"indexes of {count:,} blocks made in {took_s:.0f} s, {cpu_s:.0f} s of them CPU time; {loop}")
    namenode.engine.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--blocks", type=int, default=10_000_000, help="default: 10,000,000")
    parser.add_argument("--taken-over", type=int, default=500_000, help="blocks without indexes (default: 500,000)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path.cwd()) as name:
        folder = Path(name)
        began_s = time.perf_counter()
        fill(folder / "many", args.blocks, with_indexes=True)
        size = (folder / "many" / "data.mdb").stat().st_size
        print(f"{args.blocks:,} blocks written in {time.perf_counter() - began_s:.0f} s, {size / 1e9:.1f} GB")
        asyncio.run(death(folder / "many"))
        fill(folder / "before", args.taken_over, with_indexes=False)
        asyncio.run(build_indexes(folder / "before", args.taken_over))


if __name__ == "__main__":
    main()
