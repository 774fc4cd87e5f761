"""Deletes the blocks of abandoned writes."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from dfslib.errors import Unavailable
from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.tree.transactions.engine import MetadataEngine

log = logging.getLogger("dfs.blocks")


class BlockDiscarder:
    def __init__(self, engine: MetadataEngine, orders: Orders, in_flight: InFlight) -> None:
        self._engine = engine
        self._orders = orders
        self._in_flight = in_flight

    async def discard(self, blocks: Iterable[BlockId], nodes: Iterable[NodeId]) -> None:
        """Delete the blocks of an abandoned write, unless its transaction committed after all.

        The check is itself a transaction, queued after the one whose outcome is unknown. The blocks stay in flight
        until it returns, so that a concurrent block report cannot delete one that is about to be committed.
        """
        asked = list(blocks)
        unused: list[BlockId] = []
        try:
            unused = await self._engine.transact(
                lambda txn: [block for block in asked if records.find_block(txn, block) is None]
            )
        except Unavailable as error:  # for example, another namenode has become the leader
            log.info(event("cannot discard blocks", count=len(asked), reason=error))
        finally:  # if the check failed, the next block reports will find them
            for block in asked:
                self._in_flight.settled(block, used=block not in unused)
        self._orders.delete(unused, nodes)
