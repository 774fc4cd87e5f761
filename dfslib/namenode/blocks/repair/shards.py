"""Decides which datanode each shard of a stripe belongs on. Pure and deterministic.

Each shard should have a failure domain to itself. Repair plans one block at a time, so every shard's plan is derived
from the same assignment of the whole stripe: two lost shards are then not rebuilt in the same place.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.placement import Candidate, place
from dfslib.tree import stripes
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import ReadTxn


class ShardState(NamedTuple):
    """A shard's `position` in its stripe, the `holders` of all shards, and how many are `needed` to rebuild one."""

    stripe: BlockId
    position: int
    needed: int
    holders: Sequence[Sequence[NodeId]]


def read_shard(txn: ReadTxn, block: BlockId, record: BlockRecord) -> ShardState | None:
    """Return a block's place in its stripe, or None if it is not a shard."""
    if not record.stripe:
        return None
    stripe, _, found = stripes.get_shards(txn, record.stripe)
    return ShardState(stripe.id, stripe.shards.index(block), stripe.data, [one.nodes for one in found])


def match(holders: Sequence[Sequence[NodeId]], domains: Mapping[NodeId, str]) -> dict[int, NodeId]:
    """Choose a holder for as many shards as possible, each in another failure domain. Earlier holders are preferred.

    Only datanodes in `domains` count. This is a bipartite matching by augmenting paths.
    """
    taken: dict[str, tuple[int, NodeId]] = {}

    def assign(position: int, tried: set[str]) -> bool:
        counted = [node for node in holders[position] if node in domains]
        for node in sorted(counted, key=lambda node: domains[node] in taken):
            if (domain := domains[node]) not in tried:
                tried.add(domain)
                if domain not in taken or assign(taken[domain][0], tried):
                    taken[domain] = position, node
                    return True
        return False

    for position in range(len(holders)):
        assign(position, set())
    return dict(taken.values())


def is_crowded(shard: ShardState, domains: Mapping[NodeId, str]) -> bool:
    """Return whether a shard is stored, but only in failure domains that other shards of its stripe need."""
    is_stored = any(node in domains for node in shard.holders[shard.position])
    return is_stored and shard.position not in match(shard.holders, domains)


def choose_target(shard: ShardState, domains: Mapping[NodeId, str], writable: Sequence[Candidate]) -> NodeId | None:
    """Return the datanode that a missing or crowded shard should be copied to, or None if it must wait.

    Missing shards get the unused domains first. If those run out, a missing shard may share a domain, and so may one
    that shares a datanode. A datanode never gets a second shard of a stripe.
    """
    homes = match(shard.holders, domains)
    used = {node for nodes in shard.holders for node in nodes}
    free = [one for one in writable if one.node not in used]
    ranked = place(free, shard.stripe, len(free))
    taken = {domains[node] for node in homes.values()}
    counted = [[node for node in nodes if node in domains] for nodes in shard.holders]
    needy = sorted(set(range(len(counted))) - homes.keys(), key=lambda position: (bool(counted[position]), position))
    for position in needy:
        target = next((node for node in ranked if domains[node] not in taken), None)
        if target is None and set(counted[position]) <= set(homes.values()):
            target = next(iter(ranked), None)
        if position == shard.position:
            return target
        if target is not None:
            ranked.remove(target)
            taken.add(domains[target])
    return None
