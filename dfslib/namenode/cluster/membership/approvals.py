"""In-memory state of approvals: the servers that were approved or revoked, and those that are waiting."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from dfslib.model import NodeId
from dfslib.security.keys import OF_SECRET
from dfslib.tree.approvals import ApprovalRecord, ApprovalState

WAITING_MAX: Final = 1000
OF_ADDRESS_MAX: Final = 16
"""The most waiting servers per address, so that one host cannot fill the list."""
_WAITS_S: Final = 30.0
"""A server leaves the list after this long without a request. A waiting datanode retries twice a second."""


class Approvals:
    """A cache of the approvals and revocations in the metadata, which every signed request is checked against."""

    def __init__(self) -> None:
        self._records: dict[NodeId, ApprovalRecord] = {}

    def restore(self, records: Iterable[ApprovalRecord]) -> None:
        self._records = {record.node_id: record for record in records}

    def put(self, record: ApprovalRecord) -> None:
        """Cache a record. Start the transaction that commits it with no await in between."""
        self._records[record.node_id] = record

    def get(self, node: NodeId) -> ApprovalRecord | None:
        return self._records.get(node)

    def all(self) -> list[ApprovalRecord]:
        return list(self._records.values())

    def accepts(self, node: NodeId, salt: str) -> bool:
        """Return whether a datanode's key with this salt is valid. An approved datanode may later switch to a key
        derived from the cluster secret.
        """
        record = self._records.get(node)
        if record is None or (record.standing is ApprovalState.MEMBER and salt == OF_SECRET):
            return True
        return record.standing is not ApprovalState.REVOKED and record.salt == salt != ""


class Waiting(NamedTuple):
    """A server that has requested a key from `address` and awaits approval."""

    node: NodeId
    address: str
    since_ns: int
    asked_s: float


class WaitingList:
    """The servers that await approval. It is bounded and kept only in memory, because anyone can request a key."""

    def __init__(self) -> None:
        self._waiting: dict[tuple[NodeId, str], Waiting] = {}

    def ask(self, node: NodeId, address: str, now_s: float, now_ns: int) -> bool:
        """Add a server to the list, or refresh its entry. Return True if it is new and the list had space."""
        before = self._waiting.get((node, address))
        if before is not None:
            self._waiting[node, address] = before._replace(asked_s=now_s)
            return False
        present = self.all(now_s)
        if len(present) >= WAITING_MAX or sum(one.address == address for one in present) >= OF_ADDRESS_MAX:
            return False
        self._waiting[node, address] = Waiting(node, address, now_ns, now_s)
        return True

    def all(self, now_s: float) -> list[Waiting]:
        """Drop the expired entries and return the rest."""
        self._waiting = {key: one for key, one in self._waiting.items() if now_s - one.asked_s < _WAITS_S}
        return list(self._waiting.values())

    def end(self, node: NodeId, address: str | None = None) -> None:
        """Remove a server's entry for `address`, or all of its entries if that is None."""
        self._waiting = {
            key: one
            for key, one in self._waiting.items()
            if one.node != node or (address is not None and one.address != address)
        }
