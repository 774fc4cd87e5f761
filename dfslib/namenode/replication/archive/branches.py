"""Finds out whether the datanodes' archives have one history or have diverged. Pure.

If two namenodes have served copies of one folder, files with the same numbers may hold different commits. A restore
follows one branch and never mixes files from several.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dfslib.model import NodeId
from dfslib.namenode.store.checkpoint_format import Header
from dfslib.runtime.clocks import format_utc
from dfslib.tree.transactions.history import Lineage, Relation, relate_history


class Branch(NamedTuple):
    """One branch of the metadata's history, as found in the datanodes' archives. `newest` is its last file.

    `holders` are the datanodes whose newest file is on this branch, and `alone` those whose file is on no other.
    """

    newest: Header
    holders: frozenset[NodeId]
    alone: frozenset[NodeId]

    @property
    def named(self) -> frozenset[NodeId]:
        """The datanodes listed as recipients in the branch's newest file. Any of them may have a newer file."""
        return frozenset(NodeId(node) for node in self.newest.nodes)


def branches(newest: Mapping[NodeId, Header]) -> list[Branch]:
    """Group datanodes by the branch of history that their newest archive file is on, most advanced branch first."""
    tips: list[Header] = []
    for header in sorted(newest.values(), key=lambda header: (header.epoch, header.last), reverse=True):
        if not any(is_past(header, tip) for tip in tips):
            tips.append(header)
    holders = [frozenset(node for node, header in newest.items() if is_past(header, tip)) for tip in tips]
    found = []
    for index, tip in enumerate(tips):
        others = frozenset[NodeId]().union(*holders[:index], *holders[index + 1 :])
        found.append(Branch(tip, holders[index], holders[index] - others))
    return found


def is_past(header: Header, tip: Header) -> bool:
    """Return whether a file ends at the last commit of `tip`, or at an ancestor of it.

    An earlier epoch counts as an ancestor. Files of a release without a hash chain are compared by commit number.
    """
    if header.epoch != tip.epoch:
        return header.epoch < tip.epoch
    if header.history is None or tip.history is None:
        return header.last <= tip.last
    return relate_history(header.history, tip.history) is Relation.PAST


def joins(before: Header, after: Header) -> bool:
    """Return whether a segment continues the file before it, as far as their headers show."""
    if not is_past(before, after):
        return False
    linked = after.first == before.last + 1 and after.before and before.head is not None
    return not linked or (before.head is not None and after.before == before.head.chain)


def describe_diverged(found: Sequence[Branch]) -> str:
    """Describe diverged branches and their datanodes for the operator."""
    ends = (f"{described(branch.newest)} on {', '.join(sorted(node[:8] for node in branch.alone))}" for branch in found)
    return f"the metadata archives on the datanodes have diverged: {'; '.join(ends)}"


def described(header: Header) -> str:
    """Describe a file's last commit for the operator."""
    head = header.head
    if head is None:
        return f"commit {header.last} of epoch {header.epoch}"
    return described_commit(header.epoch, head)


def described_commit(epoch: int, head: Lineage) -> str:
    when = f" of {format_utc(head.time_ns)}" if head.time_ns else ""
    return f"commit {head.number}{when} of epoch {epoch} in timeline {head.run.hex() or 'unknown'}"
