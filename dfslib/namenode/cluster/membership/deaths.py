"""Records dead datanodes in the metadata, so that a restarting namenode does not wait for them.

Deaths are recorded only while at least half of the datanodes are reachable. A namenode that has lost them all may
itself be cut off, and a copy of its store must not be served merely because no datanode objected.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from dfslib.model import NodeId
from dfslib.namenode.cluster.membership.registry import NodeState, Registry
from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.tree.transactions.engine import MetadataEngine, Txn

log = logging.getLogger("dfs.membership")

_REACHABLE: Final = (NodeState.ALIVE, NodeState.DRAINING)


class Deaths:
    def __init__(self, engine: MetadataEngine, registry: Registry, monotonic: Callable[[], float]) -> None:
        self._engine = engine
        self._registry = registry
        self._monotonic = monotonic

    async def run_once(self) -> None:
        """Commit which datanodes have died, and which have come back without rejoining."""
        now_s = self._monotonic()
        nodes = {node.id: node for node in self._registry.all() if not node.drained}
        states = {node_id: self._registry.state(node, now_s) for node_id, node in nodes.items()}
        back = [node_id for node_id, node in nodes.items() if node.dead and states[node_id] in _REACHABLE]
        dead = newly_dead({node_id: state for node_id, state in states.items() if not nodes[node_id].dead})
        if not dead and not back:
            return
        for node_id in (*dead, *back):
            nodes[node_id].dead = node_id in dead
        await self._engine.transact(partial(_write, dead, back))
        if dead:
            log.warning(event("datanodes are dead", nodes=",".join(dead), action="a restart does not wait for them"))


def newly_dead(states: Mapping[NodeId, NodeState]) -> list[NodeId]:
    """Return the dead datanodes among `states`, or none if fewer than half of all are reachable."""
    reachable = sum(state in _REACHABLE for state in states.values())
    if 2 * reachable < len(states):
        return []
    return [node for node, state in states.items() if state is NodeState.DEAD]


def _write(dead: Sequence[NodeId], back: Sequence[NodeId], txn: Txn) -> None:
    for record in list(records.scan_nodes(txn)):  # a datanode without a record was forgotten meanwhile
        if record.node_id in dead or record.node_id in back:
            records.put_node(txn, replace(record, dead=record.node_id in dead))
