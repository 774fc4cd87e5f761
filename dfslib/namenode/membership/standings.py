"""Which datanodes operators have let in or revoked, and who waits to be let in. No I/O of its own."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from dfslib.model import NodeId
from dfslib.namenode.namespace.standing import Standing, StandingRecord
from dfslib.security.keys import OF_SECRET

WAITING_MAX: Final = 1000
OF_ADDRESS_MAX: Final = 16
"""Of one host: nobody fills the list for the others."""
_WAITS_S: Final = 30.0
"""Without a word; a datanode asks twice a second."""


class Standings:
    """What the metadata has of them, at hand for each message."""

    def __init__(self) -> None:
        self._records: dict[NodeId, StandingRecord] = {}

    def restore(self, records: Iterable[StandingRecord]) -> None:
        self._records = {record.node_id: record for record in records}

    def put(self, record: StandingRecord) -> None:
        """To be called in the step that has it written down."""
        self._records[record.node_id] = record

    def get(self, node: NodeId) -> StandingRecord | None:
        return self._records.get(node)

    def all(self) -> list[StandingRecord]:
        return list(self._records.values())

    def accepts(self, node: NodeId, salt: str) -> bool:
        """Whether a datanode's key with this salt is worth anything. One that was let in may get the secret
        later."""
        record = self._records.get(node)
        if record is None or (record.standing is Standing.MEMBER and salt == OF_SECRET):
            return True
        return record.standing is not Standing.REVOKED and record.salt == salt != ""


class Waiting(NamedTuple):
    """A datanode that asks for a key from an address."""

    node: NodeId
    address: str
    since_ns: int
    asked_s: float


class WaitingList:
    """In memory alone, and bounded: anybody may ask."""

    def __init__(self) -> None:
        self._waiting: dict[tuple[NodeId, str], Waiting] = {}

    def ask(self, node: NodeId, address: str, now_s: float, now_ns: int) -> bool:
        """Whether there is room for it, and it is new."""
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
        """Those that still ask."""
        self._waiting = {key: one for key, one in self._waiting.items() if now_s - one.asked_s < _WAITS_S}
        return list(self._waiting.values())

    def end(self, node: NodeId, address: str | None = None) -> None:
        """It waits no more: at this address, or anywhere."""
        self._waiting = {
            key: one
            for key, one in self._waiting.items()
            if one.node != node or (address is not None and one.address != address)
        }
