"""Orders for datanodes, queued in memory until their next heartbeat.

Losing an order is harmless: the datanode's next block report or the next repair plan produces it again.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from dfslib.model import BlockId, NodeId
from dfslib.wire.messages import CopyOrder

_ORDERS_MAX: Final = 1000
"""The most blocks to delete, and the most to copy, in one heartbeat response."""
_PENDING_MAX: Final = 200_000
"""The most deletions queued for one datanode. Its next block report reveals any that were dropped."""


class Batch(NamedTuple):
    delete: list[BlockId]
    copy: list[CopyOrder]


class Orders:
    """Blocks to delete and to copy, by datanode."""

    def __init__(self) -> None:
        self._delete: dict[NodeId, set[BlockId]] = {}
        self._copy: dict[NodeId, deque[CopyOrder]] = {}
        self._waiting: dict[NodeId, asyncio.Event] = {}
        self._stopping = False

    def delete(self, blocks: Iterable[BlockId], nodes: Iterable[NodeId]) -> None:
        ids = list(blocks)
        for node in nodes:
            pending = self._delete.setdefault(node, set())
            if len(pending) < _PENDING_MAX:
                pending.update(ids)
            self._wake(node)

    def copy(self, node: NodeId, order: CopyOrder) -> None:
        """Order a datanode to fetch a block, and cancel any queued deletion of that block."""
        self._delete.get(node, set()).discard(BlockId(order.block))
        self._copy.setdefault(node, deque()).append(order)
        self._wake(node)

    def forget(self, node: NodeId) -> None:
        """Drop a datanode's orders, and release its waiting heartbeat without any. Its next block report will show what
        remains to be done.
        """
        self._delete.pop(node, None)
        self._copy.pop(node, None)
        if (ready := self._waiting.pop(node, None)) is not None:
            ready.set()

    async def wait(self, node: NodeId, timeout_s: float) -> Batch:
        """Wait up to `timeout_s` for a datanode's next orders. The batch may be empty.

        If two calls wait for the same datanode, only the later one gets orders.
        """
        if not self._stopping and not self._delete.get(node) and not self._copy.get(node):
            ready = self._waiting[node] = asyncio.Event()
            try:
                async with asyncio.timeout(timeout_s):
                    await ready.wait()
            except TimeoutError:
                pass
            finally:
                own = self._waiting.get(node) is ready
                if own:
                    del self._waiting[node]
            if not own:
                return Batch([], [])
        return self._take(node)

    def stop_waiting(self) -> None:
        """Release all waiting heartbeats and hold no new ones. Called at shutdown."""
        self._stopping = True
        for ready in self._waiting.values():
            ready.set()

    def _take(self, node: NodeId) -> Batch:
        pending = self._delete.get(node, set())
        delete = [pending.pop() for _ in range(min(len(pending), _ORDERS_MAX))]
        waiting = self._copy.get(node, deque())
        copy = [waiting.popleft() for _ in range(min(len(waiting), _ORDERS_MAX))]
        return Batch(delete, copy)

    def _wake(self, node: NodeId) -> None:
        if node in self._waiting:
            self._waiting[node].set()
