"""Deleting the blocks of writes that were given up."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from dfslib.errors import Unavailable
from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.membership.orders import Orders
from dfslib.namenode.metadata.engine import MetadataEngine
from dfslib.namenode.namespace import records
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.blocks")


class Discarding:
    def __init__(self, engine: MetadataEngine, orders: Orders, in_flight: InFlight) -> None:
        self._engine = engine
        self._orders = orders
        self._in_flight = in_flight

    async def discard(self, blocks: Iterable[BlockId], nodes: Iterable[NodeId]) -> None:
        """Delete blocks whose write was given up, unless a transaction entered them after all.

        The question is itself a transaction, queued behind the one whose outcome nobody saw. Until it is answered the
        blocks are in flight: no report that comes meanwhile may have one deleted that is about to be entered.
        """
        asked = list(blocks)
        unused: list[BlockId] = []
        try:
            unused = await self._engine.transact(
                lambda txn: [block for block in asked if records.find_block(txn, block) is None]
            )
        except Unavailable as error:  # as when another namenode has taken over
            log.info(event("blocks are not discarded", count=len(asked), reason=error))
        finally:  # where it is not answered, the datanodes' next reports tell
            for block in asked:
                self._in_flight.settled(block, used=block not in unused)
        self._orders.delete(unused, nodes)
