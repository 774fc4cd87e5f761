"""What a repair scan finds about blocks that have enough replicas, and how that is committed."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.repair.planner import Drop, Member, keeps_domains
from dfslib.tree import holders, records
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import Txn

_WAITING_MAX: Final = 5000
"""The most queued findings of surplus replicas. Those turned away are found again later."""
_RETRY_S: Final = 60.0
"""The delay before retrying a block of which no replica could be dropped."""


class Finding(NamedTuple):
    """A proposed metadata update for a block that has enough replicas.

    It is valid while the block's `record` and its repair queue entry, `mark`, are unchanged. `nodes` are the holders to
    keep, and `dropped` the reachable holders that are surplus. `is_settled` says that the block then has exactly the
    `wanted` replicas. `shown` are the datanodes that proved they hold it, or None if no proof was requested.
    """

    block: BlockId
    record: BlockRecord
    mark: bytes | None
    wanted: int
    nodes: tuple[NodeId, ...]
    dropped: tuple[NodeId, ...]
    is_settled: bool
    shown: frozenset[NodeId] | None = None
    members: Mapping[NodeId, Member] | None = None
    """The datanodes when the block was examined, for their failure domains."""
    is_misplaced: bool = False
    """All that the block lacks is a failure domain."""


class SurplusQueue:
    """The findings with surplus replicas. The scanner adds them, and surplus.py verifies and drops them."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self.waiting: Final[dict[BlockId, Finding]] = {}
        self.is_deciding = False
        """Whether findings have been taken from `waiting` and are being verified."""
        self._overflow_s = float("-inf")
        """When a finding was last turned away. A later round finds it again."""
        self._retry_at_s: dict[BlockId, float] = {}

    @property
    def is_busy(self) -> bool:
        """Whether surplus replicas are waiting to be verified or dropped."""
        return self.is_deciding or bool(self.waiting) or self._monotonic() - self._overflow_s < 2 * _RETRY_S

    def add(self, finding: Finding) -> None:
        if len(self.waiting) >= _WAITING_MAX:
            self._overflow_s = self._monotonic()
        elif finding.block not in self._retry_at_s:
            self.waiting[finding.block] = finding

    def postpone(self, block: BlockId) -> None:
        """Ignore a block's findings for a while, or until `resume`."""
        self._retry_at_s[block] = self._monotonic() + _RETRY_S

    def resume(self, block: BlockId) -> None:
        self._retry_at_s.pop(block, None)

    def resume_due(self) -> None:
        now_s = self._monotonic()
        self._retry_at_s = {block: until_s for block, until_s in self._retry_at_s.items() if until_s > now_s}


def settle(findings: Sequence[Finding], alive: frozenset[NodeId], txn: Txn) -> list[Drop]:
    """Commit a scan's findings to the metadata, and return the surplus replicas to delete from datanodes.

    Unneeded holders are removed, and blocks that need nothing more leave the repair queue. A block that has changed
    since it was examined is skipped: it is in the queue, or the next round finds it.
    """
    drops: list[Drop] = []
    for finding in findings:
        block, record = finding.block, finding.record
        if records.find_block(txn, block) != record or holders.find_queue_entry(txn, block, record) != finding.mark:
            continue
        if finding.nodes != record.nodes:
            there = alive if finding.shown is None else alive & finding.shown
            if len(there.intersection(finding.nodes)) < max(1, finding.wanted) or _loses_domain(finding, there):
                continue
            record = replace(record, nodes=finding.nodes)
            holders.put_block(txn, block, record)
            drops += [Drop(block, node) for node in finding.dropped]
        if finding.is_settled:
            holders.settled(txn, block, record)
        elif finding.is_misplaced:
            holders.set_misplaced(txn, block, record)
    return drops


def _loses_domain(finding: Finding, there: Collection[NodeId]) -> bool:
    """Return whether the drops would cost a failure domain, given that only the replicas on `there` are certain."""
    members = finding.members or {}

    def domains(nodes: Iterable[NodeId]) -> list[str]:
        return [members[node].domain for node in nodes if node in there and node in members and members[node].counts]

    return not keeps_domains(domains(finding.record.nodes), domains(finding.nodes), finding.wanted)
