"""The namenode's parts around its metadata, put together as `namenode/wiring/` does, over a memory engine and datanodes
that yield. Nothing is left to threads and clocks, so that a seed repeats a whole run."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace
from typing import Any

from crc32c import crc32c

from dfslib.errors import NotFound, Unavailable
from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.access.entries import Entries
from dfslib.namenode.access.reclaim_tokens import ReclaimTokens
from dfslib.namenode.blocks import tails
from dfslib.namenode.blocks.compaction import Compaction
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.blocks.garbage import GarbageCollector
from dfslib.namenode.blocks.moving import Mover
from dfslib.namenode.blocks.pack import Packer
from dfslib.namenode.blocks.receive import Receiver
from dfslib.namenode.blocks.reclaiming import ReclaimPolicy
from dfslib.namenode.blocks.reconcile import Page, deletable, reconcile
from dfslib.namenode.blocks.repair.survey import Survey
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.blocks.unsynced import Unsynced
from dfslib.namenode.cluster.identity import Cluster
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.files.bodies import BodyStore
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.steps import Steps
from dfslib.namenode.quotas.room import Room
from dfslib.namenode.sessions.contexts import Contexts
from dfslib.namenode.sessions.quota_grants import QuotaGrants
from dfslib.namenode.sessions.reading import Reading
from dfslib.namenode.sessions.requests import Requests
from dfslib.namenode.sessions.table import Sessions
from dfslib.namenode.sessions.writeback import WritebackRequests
from dfslib.namenode.sessions.writing import Writing
from dfslib.runtime.clocks import Clock
from dfslib.runtime.stamps import Stamps
from dfslib.runtime.system import CHANCE, EXECUTOR
from dfslib.runtime.tasks import Tasks
from dfslib.security.keys import root_of
from dfslib.transfer import block_source
from dfslib.tree import records
from dfslib.tree.create import make_root
from dfslib.wire.messages import BlockBody, HeartbeatRequest, JoinRequest
from dfslib.wire.routes import HEADER_CRC32C
from tests.fixtures.blocks import block_context, block_writer
from tests.fixtures.memory_engine import MemoryEngine

COPIES = 3
_TURNS = 3
_LONG = 30
"""Turns until a message has arrived that a whole write may overtake."""


class FakeDatanode:
    """`delete` and `report` are what `datanode/registration.py` does, one after the other."""

    def __init__(self, name: str) -> None:
        self.id = NodeId(name)
        self.url = f"http://{name}/"
        self.blocks: dict[BlockId, bytes] = {}


NO_GATEWAYS = SimpleNamespace(look=None, change=None)
NO_CHANGES = SimpleNamespace(read=None, scan=None)


class Parts:
    """`fails`: how likely a datanode does not answer a write that it has got, or has not."""

    def __init__(self, random: Random, fails: float = 0.0) -> None:
        self.random = random
        self.fails = fails
        self._time = itertools.count(1)
        self.nodes = {name: FakeDatanode(name) for name in ("n1", "n2", "n3")}
        self.registry = Registry(1e9, 1e9)
        for node in self.nodes.values():
            request = JoinRequest(node.id, "", 1, 80, node.url, "", 1 << 40, 0, 1 << 40, 0)
            self.registry.join(request, node.url, 0.0, 0).reported = True
        self.engine = MemoryEngine(EXECUTOR, random)
        stamps, self.tasks = Stamps(Clock(self.now_ns, self.monotonic), 600, EXECUTOR), Tasks()
        stand_in: Any = self
        self.context = context = block_context(
            self.engine, self.registry, self.monotonic, self.now_ns, session=self, replication=COPIES, min_replicas=2
        )
        self.orders, self.in_flight = context.orders, context.in_flight
        self.writer = block_writer(context, self.tasks, stall_timeout_s=60)
        self.writer._client = stand_in
        mover = Mover(self.engine, self.writer)
        self.deferral = Deferral(self.engine, self.writer, mover, context.new_id)
        self.compaction = Compaction(context, self.writer, mover)
        packer = Packer(self.writer, self.tasks)
        self.service = Service(self.engine, self.now_ns, stamps.now)
        stamp = stamps.now
        self.sessions = Sessions(self.engine, self.writer, self.registry, 1e9, self.monotonic, stamp, CHANCE, EXECUTOR)
        self.collector = GarbageCollector(context, stamps, ReclaimPolicy(context, Cluster(), 0), self.sessions)
        room, receiver = Room(self.engine, self.sessions, self.now_ns), Receiver(self.writer, packer)
        self.storing = BodyStore(
            self.service, self.writer, receiver, self.deferral, room, lambda: self.random.random() < 0.7
        )
        asking = Contexts(self.sessions.locks)
        unsynced = Unsynced(context._replace(min_replicas=1), Repair(context))
        self.writing = Writing(self.service, asking, self.sessions, self.writer, packer, self.deferral, unsynced)
        reading = Reading(self.service, Entries(self.engine, Steps(self.engine)), Steps(self.engine), stand_in)
        writeback = WritebackRequests(
            self.engine, self.service, self.sessions, asking, self.deferral, self.writing, ReclaimTokens(root_of(b""))
        )
        receipts = ReclaimTokens(root_of(b""))
        quotas = QuotaGrants(self.engine, self.service, room)
        self.requests = Requests(
            self.service,
            self.sessions,
            asking,
            reading,
            self.writing,
            receipts,
            writeback,
            quotas,
            NO_GATEWAYS,
            NO_CHANGES,
        )

    def now_ns(self) -> int:
        return next(self._time)

    def monotonic(self) -> float:
        return next(self._time) * 1e-6

    async def begin(self) -> None:
        await self.engine.transact(lambda txn: make_root(txn, 1))
        await Survey(self.context, Repair(self.context)).run_once()
        self.sessions.load()

    async def turns(self, most: int = _TURNS) -> None:
        """Others have theirs."""
        for _ in range(self.random.randrange(most)):
            await asyncio.sleep(0)

    # As transfer.block_client.BlockClient.

    async def put(self, url: str, block: BlockId, pieces: Sequence[bytes], headers: Mapping[str, str]) -> BlockBody:
        await self.turns()
        node, data = self._at(url), b"".join(pieces)
        fault = self.random.random() < self.fails
        if not fault or self.random.random() < 0.5:
            node.blocks[block] = data
        await self.turns()
        if fault:
            raise Unavailable(f"{url}: the connection ended")
        return BlockBody(format_block(block), len(data), f"{crc32c(data):08x}")

    # As transfer.block_source.read_block.

    async def read_block(
        self, _: object, urls: Sequence[str], block: BlockId, start: int, end: int, **_more: object
    ) -> AsyncIterator[bytes]:
        await self.turns()
        for url in urls:
            if (data := self._at(url).blocks.get(block)) is not None:
                assert end <= len(data)
                yield data[start:end]
                return
        raise NotFound(f"block {format_block(block)} is on no datanode")

    # As the aiohttp session of transfer.block_source.describe_block. These blocks have no origins.

    @asynccontextmanager
    async def head(self, url: str, **_more: object) -> AsyncIterator[SimpleNamespace]:
        await self.turns()
        node, _, block = url.partition("blocks/")
        data = self._at(node).blocks.get(BlockId(int(block, 16)))
        headers = {HEADER_CRC32C: f"{crc32c(data or b''):08x}"}
        yield SimpleNamespace(status=404 if data is None else 200, content_length=len(data or b""), headers=headers)

    def _at(self, url: str) -> FakeDatanode:
        return next(node for node in self.nodes.values() if node.url == url)

    # As membership/{joining,reporting}.py and datanode/registration.py: a datanode's messages, one after the other.

    async def beat(self, node: FakeDatanode) -> None:
        """A heartbeat, and what it is told to delete."""
        await self.turns()
        self.registry.heartbeat(HeartbeatRequest(node.id, 1 << 40, 0, 1 << 40, 0), 0.0, 0)
        ordered = (await self.orders.wait(node.id, 0)).delete
        delete = self.engine.read(lambda txn: deletable(txn, node.id, ordered))
        self._answered(node)
        await self.turns()
        self._delete(node, delete)

    async def report(self, node: FakeDatanode) -> None:
        """All that it has, in one page, and what nobody knows of."""
        known = self.registry.get(node.id)
        assert known is not None
        page = Page(0, sorted(node.blocks), True, known.answered_s)
        await self.turns(_LONG)
        unknown = await self.engine.transact(lambda txn: reconcile(txn, node.id, page, self.in_flight, is_indexed=True))
        self._answered(node)
        await self.turns()
        self._delete(node, [BlockId(block) for block in unknown])

    def _answered(self, node: FakeDatanode) -> None:
        known = self.registry.get(node.id)
        assert known is not None
        known.answered_s = self.monotonic()

    def _delete(self, node: FakeDatanode, blocks: Sequence[BlockId]) -> None:
        for block in blocks:
            record = self.engine.read(lambda txn, block=block: records.find_block(txn, block))  # type: ignore[misc]
            assert record is None or node.id not in record.nodes, f"block {block} is deleted, and counted on"
            assert block not in self.in_flight or block not in node.blocks, f"block {block} is deleted in flight"
            node.blocks.pop(block, None)


def use_parts(module_patch: Any, parts: Parts) -> None:
    """Compaction reads from these datanodes, and finds short tails worth it."""
    module_patch.setattr(tails, "_PIECES_MIN", 2)
    module_patch.setattr(tails, "_GROWTH", 1)
    module_patch.setattr(block_source, "read_block", parts.read_block)
