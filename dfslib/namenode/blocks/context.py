"""What the parts of the block layer share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Final, NamedTuple, Protocol

from dfslib.model import REPLICATION_DEFAULT, BlockId, NodeId
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.runtime.clocks import Clock
from dfslib.transfer.peer_session import PeerSession
from dfslib.tree.transactions.engine import MetadataEngine

_DEFAULT_MIN_REPLICAS: Final = 2


class DeletionHold(Protocol):
    """While `held`, as after a restore, no replica may be deleted, not even a surplus one. `SafeMode` implements it."""

    held: bool


class BlockContext(NamedTuple):
    """The metadata, the datanodes and the ways to reach them, and the settings DFS_REPLICATION and DFS_MIN_REPLICAS."""

    engine: MetadataEngine
    registry: Registry
    orders: Orders
    session: PeerSession
    in_flight: InFlight
    new_id: Callable[[], BlockId]
    deletions: DeletionHold
    clock: Clock
    chance: Random
    replication: int
    min_replicas: int | None

    def copies(self, replication: int) -> int:
        """Resolve a file's replication setting, which may be the default, to a number or REPLICATION_ALL."""
        return self.replication if replication == REPLICATION_DEFAULT else replication

    def required(self, copies: int) -> int:
        """Return how many replicas must be stored before a write with this replication factor succeeds."""
        required = self.min_replicas or min(_DEFAULT_MIN_REPLICAS, max(1, self.registry.count))
        return min(required, copies) if copies > 0 else required

    def urls(self, nodes: Sequence[NodeId]) -> list[str]:
        """Return the internal URLs of those of `nodes` that are readable."""
        return self.registry.urls(nodes, self.clock.monotonic_s())
