"""Measure how long rebalancing and the spreading of replicas block the namenode's event loop.

The store is a real LMDB, filled directly as in bench/blocks.py: 20 datanodes, three replicas. The datanodes are fakes
that finish every copy at once, and surplus replicas are dropped without proofs.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from bench.blocks import COPIES, NODES, Loop, fill
from dfslib.model import BLOCK_SIZE, REPLICATION_ALL, NodeId
from dfslib.namenode.blocks.repair.balancer import Balancer
from dfslib.namenode.blocks.repair.levels import Levels
from dfslib.namenode.blocks.repair.scanner import Finding, settle
from dfslib.namenode.blocks.repair.selection import Selection
from dfslib.namenode.blocks.repair.survey import Survey
from dfslib.namenode.blocks.repair.throttle import Throttle
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.serving import tune_interpreter
from dfslib.runtime.system import SYSTEM
from dfslib.tree.copies import wanted_copies
from dfslib.wire.messages import JoinRequest
from dfslib.wire.proofs import RANGES_MAX

NEW: Final = NodeId("f" * 32)
_NEVER_S: Final = 1e9


class Namenode:
    def __init__(self, folder: Path, count: int) -> None:
        self.engine = LmdbEngine(folder, SYSTEM)
        self.registry, self.orders = Registry(_NEVER_S, _NEVER_S), Orders()
        self.surplus: list[Finding] = []
        self.used = count * COPIES * BLOCK_SIZE // len(NODES)
        wanted, clock = partial(wanted_copies, default=COPIES), time.monotonic
        self.repair = Repair(
            self.engine, self.registry, self.orders, wanted, clock, is_indexed=lambda: True, prove=self.surplus.append
        )
        self.survey = Survey(self.engine, COPIES, clock, self.repair.changed, self.repair.domains)
        self.balancer = Balancer(
            self.engine, self.registry, self.orders, self.repair, Selection(self.engine, wanted, (), clock),
            Throttle(1 << 40), clock, obstacle=str, is_dropping=lambda: bool(self.surplus),
        )  # fmt: skip
        for node in NODES:
            self.join(node, self.used, node)

    def join(self, node: NodeId, used: int, domain: str) -> None:
        size = self.used * 5 // 4
        request = JoinRequest(node, "", 1, 1, "", "", size, used, size - used, 0, domain=domain)
        joined = self.registry.join(request, f"http://{node}:1", time.monotonic(), 0)
        self.registry.report(joined, time.monotonic(), first=True, last=True)

    async def obey(self) -> None:
        """Simulate the datanodes and the removal of surplus replicas: complete every copy order and removal at once."""
        while True:
            for node in (*NODES, NEW):
                if copies := (await self.orders.wait(node, 0)).copy:
                    await self.repair.outcome(node, [order.block for order in copies], [], [])
            while findings := self.surplus[:RANGES_MAX]:
                await self.engine.transact(partial(settle, findings, frozenset((*NODES, NEW))))
                del self.surplus[: len(findings)]
            await asyncio.sleep(0.1)


async def measure(seconds: float, *tasks: Callable[[], Awaitable[object]]) -> Loop:
    """Run each task repeatedly for `seconds`, and return the longest time for which the event loop was blocked."""

    async def repeat(task: Callable[[], Awaitable[object]]) -> None:
        while True:
            await task()
            await asyncio.sleep(0.5)

    loop = Loop()
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await asyncio.gather(loop.watch(), *map(repeat, tasks))
    return loop


async def run(folder: Path, count: int, seconds: float) -> None:
    namenode = Namenode(folder, count)
    await namenode.survey.run_once()
    namenode.join(NEW, 0, NEW)
    tune_interpreter()
    gc.freeze()  # as a server does once it has started

    async def report() -> None:
        namenode.balancer.report()

    loop = await measure(seconds, namenode.obey, namenode.balancer.run_once, report)
    print(f"an empty disk joins: {namenode.balancer.report().moved_blocks:,} blocks moved in {seconds:g} s; {loop}")

    immovable = Selection(namenode.engine, lambda txn, block: REPLICATION_ALL, (), time.monotonic)
    search = partial(immovable.select, Levels(namenode.repair.members()), set(), 1 << 40, is_strict=True)
    print(f"no block can move: {await measure(seconds, search)}")

    for number, node in enumerate(NODES):
        namenode.join(node, namenode.used, f"rack-{number % 3}")
    await measure(seconds / 3, namenode.survey.run_once)
    namenode.repair.changed()
    loop = await measure(seconds, namenode.obey, namenode.survey.run_once, namenode.repair.run_once)
    print(f"the datanodes form three racks: {namenode.repair.progress.done:,} replicas copied in {seconds:g} s; {loop}")
    namenode.engine.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--blocks", type=int, default=10_000_000, help="default: 10,000,000")
    parser.add_argument("--seconds", type=float, default=20, help="for each of the three cases (default: 20)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-", dir=Path.cwd()) as name:
        folder = Path(name) / "store"
        fill(folder, args.blocks, with_indexes=True)
        print(f"{args.blocks:,} blocks, {(folder / 'data.mdb').stat().st_size / 1e9:.1f} GB", flush=True)
        asyncio.run(run(folder, args.blocks, args.seconds))


if __name__ == "__main__":
    main()
