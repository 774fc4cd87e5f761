"""Plans which replicas to create and which to drop. Pure and deterministic.

A replica counts while its datanode is neither dead nor drained; a suspect datanode may be back in a moment. A block in
too few failure domains gets a replica in another domain, which makes one of the old replicas surplus.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from dfslib.model import REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.blocks.placement import Candidate, is_misplaced, place
from dfslib.namenode.blocks.repair.shards import ShardState, choose_target, is_crowded, match

PLAN_MAX: Final = 5000
"""The most copies in one plan. The most urgent are included, and the rest wait for the next plan."""


class Member(NamedTuple):
    """A datanode that is not dead. `free` is in bytes."""

    node: NodeId
    domain: str
    free: int
    readable: bool
    """It is alive or being drained, so it can be the source of a copy."""
    writable: bool
    """It is alive, has space and is not being drained, so it can be the target of a copy."""
    counts: bool
    """Its replicas count towards the replication factor."""
    used: int = 0
    """Bytes in its blocks."""
    filesystem: str = ""
    """Equal for datanodes that share free space; empty if unknown."""

    @property
    def is_safe(self) -> bool:
        """Whether its replicas count and can be read now."""
        return self.counts and self.readable


class BlockState(NamedTuple):
    """A block in use. `wanted` is a number of replicas or REPLICATION_ALL. `crc32c` is the checksum of its bytes.
    `source` is the holder from which rebalancing is moving it. `shard` is set if it belongs to a stripe.
    `required` is the number of replicas that a write of it needs.
    """

    block: BlockId
    size: int
    holders: Sequence[NodeId]
    wanted: int
    crc32c: int | None = None
    source: NodeId | None = None
    shard: ShardState | None = None
    required: int = 1

    @property
    def lone_shard(self) -> ShardState | None:
        """`shard`, unless the block is getting replicas of its own, which are placed like any others."""
        return self.shard if self.wanted == 1 else None


class Copy(NamedTuple):
    """An order to copy `block` from one of `sources` to `target`.

    Orders sort by urgency, fewest readable replicas (`copies`) first. `only_spreads`: the block has enough replicas,
    and this one adds a failure domain. A shard without `sources` is computed from its stripe.
    """

    copies: int
    block: BlockId
    size: int
    target: NodeId
    sources: tuple[NodeId, ...]
    crc32c: int | None = None
    only_spreads: bool = False


class Drop(NamedTuple):
    """A surplus replica to delete."""

    block: BlockId
    node: NodeId


class Plan(NamedTuple):
    """A repair plan, with the most urgent `copies` first.

    `short` counts under-replicated blocks. `lost` lists the blocks with no readable replica, and `misplaced` those with
    enough replicas in too few failure domains. `held_back` counts each datanode's blocks that are under-replicated or
    have too few safe replicas; a datanode with none can be removed.
    """

    copies: list[Copy]
    drops: list[Drop]
    short: int
    lost: list[BlockId]
    held_back: dict[NodeId, int]
    misplaced: list[BlockId]


def make_plan(blocks: Iterable[BlockState], members: Mapping[NodeId, Member]) -> Plan:
    """Plan the copies and drops for `blocks`, given the current state and free space of the datanodes."""
    urgent: list[tuple[int, int, Copy]] = []  # a heap with the least urgent on top
    drops: list[Drop] = []
    lost: list[BlockId] = []
    held_back: dict[NodeId, int] = {}
    misplaced: list[BlockId] = []
    short = 0
    counting = {node: member.domain for node, member in members.items() if member.counts}
    available = set(counting.values())
    for state in blocks:
        counted = [node for node in state.holders if node in members and members[node].counts]
        sources = tuple(node for node in state.holders if node in members and members[node].readable)
        missing = _missing(state, counted, members)
        domains = [members[node].domain for node in counted]
        targets: list[NodeId] = []
        copies = len(sources) or _computable(state, members)
        if missing > 0:
            short += 1
            if copies and state.lone_shard:
                targets = _shard_targets(state.lone_shard, state.size, counting, members)
            elif copies:
                targets = _targets(state, missing if sources else 1, members)
            elif not counted:
                lost.append(state.block)
        elif state.lone_shard and is_crowded(state.lone_shard, counting):
            misplaced.append(state.block)
            targets = _shard_targets(state.lone_shard, state.size, counting, members) if sources else []
        elif is_misplaced(domains, state.wanted, available):
            misplaced.append(state.block)
            best = _targets(state, state.wanted - len(set(domains)), members) if sources else []
            targets = _in_new_domains(best, domains, members)
        if missing < 0 and not targets:
            drops += _surplus(state, -missing, members)
        if missing > 0 or not has_safe_copies(state, members):
            for node in state.holders:
                held_back[node] = held_back.get(node, 0) + 1
        for target in targets:
            copy = Copy(copies, state.block, state.size, target, sources, state.crc32c, missing <= 0)
            heapq.heappush(urgent, (-copy.copies, -copy.block, copy))
            if len(urgent) > PLAN_MAX:
                heapq.heappop(urgent)
    return Plan(sorted(copy for _, _, copy in urgent), drops[:PLAN_MAX], short, lost, held_back, misplaced)


def is_short(state: BlockState, members: Mapping[NodeId, Member]) -> bool:
    """Return whether the block is under-replicated."""
    counted = [node for node in state.holders if node in members and members[node].counts]
    return _missing(state, counted, members) > 0


def has_safe_copies(state: BlockState, members: Mapping[NodeId, Member]) -> bool:
    """Return whether the block has as many replicas that count and can be read as a write of it needs."""
    return sum(node in members and members[node].is_safe for node in state.holders) >= state.required


def gone(state: BlockState, members: Mapping[NodeId, Member], known: Container[NodeId]) -> list[NodeId]:
    """Return the dead or unknown holders that can be removed from a block that has enough readable replicas.

    Under REPLICATION_ALL, only holders that are not `known` are removed. One that returns reports its blocks again.
    """
    live = sum(1 for node in state.holders if node in members and members[node].is_safe)
    if state.wanted == REPLICATION_ALL:
        return [node for node in state.holders if node not in known] if live and not is_short(state, members) else []
    return [node for node in state.holders if node not in members] if live >= state.wanted else []


def _missing(state: BlockState, counted: Sequence[NodeId], members: Mapping[NodeId, Member]) -> int:
    """Return the number of replicas to create; negative if there are too many."""
    if state.wanted != REPLICATION_ALL:
        return state.wanted - len(counted)
    return sum(1 for member in members.values() if member.writable and member.node not in state.holders)


def _targets(state: BlockState, missing: int, members: Mapping[NodeId, Member]) -> list[NodeId]:
    """Choose the targets of new replicas: unused failure domains first, then by rendezvous as for new blocks."""
    candidates = {
        member.node: Candidate(member.node, member.domain, member.free)
        for member in members.values()
        if member.writable and member.node not in state.holders and member.free > state.size
    }
    taken = {members[node].domain for node in state.holders if node in members and members[node].counts}
    ranked = place(list(candidates.values()), state.block, len(candidates))
    ranked.sort(key=lambda node: candidates[node].domain in taken)
    chosen: list[NodeId] = []
    for node in ranked:
        if len(chosen) < missing and candidates[node].domain not in taken:
            chosen.append(node)
            taken.add(candidates[node].domain)
    chosen += [node for node in ranked if node not in chosen][: missing - len(chosen)]
    return chosen


def _computable(state: BlockState, members: Mapping[NodeId, Member]) -> int:
    """Return how many more shards must fail before a missing one cannot be computed; 0 if it cannot be now."""
    if state.shard is None:
        return 0
    readable = sum(any(node in members and members[node].readable for node in nodes) for nodes in state.shard.holders)
    return max(0, readable - state.shard.needed + 1)


def _shard_targets(
    shard: ShardState, size: int, counting: Mapping[NodeId, str], members: Mapping[NodeId, Member]
) -> list[NodeId]:
    roomy = [one for one in members.values() if one.writable and one.counts and one.free > size]
    target = choose_target(shard, counting, [Candidate(one.node, one.domain, one.free) for one in roomy])
    return [] if target is None else [target]


def _shard_home(shard: ShardState, live: Sequence[NodeId], members: Mapping[NodeId, Member]) -> NodeId:
    """Choose which of a shard's `live` holders, given in order of preference, keeps it."""
    others = {node for at, nodes in enumerate(shard.holders) if at != shard.position for node in nodes}
    preferred = sorted(live, key=lambda node: node in others)
    counting = {node: member.domain for node, member in members.items() if member.counts}

    def spread(node: NodeId) -> int:
        return len(match([*shard.holders[: shard.position], [node], *shard.holders[shard.position + 1 :]], counting))

    return max(preferred, key=spread)


def _in_new_domains(nodes: Iterable[NodeId], taken: Iterable[str], members: Mapping[NodeId, Member]) -> list[NodeId]:
    """Return the first of `nodes` in each domain that is not taken."""
    firsts: dict[str, NodeId | None] = dict.fromkeys(taken)
    for node in nodes:
        firsts.setdefault(members[node].domain, node)
    return [node for node in firsts.values() if node is not None]


def keeps_domains(before: Collection[str], after: Collection[str], wanted: int) -> bool:
    """Return whether replicas in the domains `after` are spread as well as in `before`, for `wanted` replicas."""
    return len(set(after)) >= min(wanted, len(set(before)))


def _surplus(state: BlockState, excess: int, members: Mapping[NodeId, Member]) -> list[Drop]:
    """Choose up to `excess` surplus replicas of a block to drop.

    The source of a rebalancing move goes first, then the holders that placement ranks lowest. Enough replicas and
    failure domains remain on live datanodes.
    """
    live = [
        Candidate(member.node, member.domain, member.free)
        for node in state.holders
        if (member := members.get(node)) and member.is_safe
    ]
    spare = min(excess, len(live) - state.wanted)
    if spare <= 0:
        return []
    if shard := state.lone_shard:
        rest = [*shard.holders[: shard.position], *shard.holders[shard.position + 1 :]]
        if sum(any(node in members and members[node].is_safe for node in nodes) for nodes in rest) < shard.needed:
            return []  # the stripe could not replace the last replica
        home = _shard_home(shard, sorted((one.node for one in live), key=lambda node: node == state.source), members)
        return [Drop(state.block, one.node) for one in live if one.node != home][:spare]
    others = [candidate for candidate in live if candidate.node != state.source]
    can_move = keeps_domains([one.domain for one in live], [one.domain for one in others], state.wanted)
    kept = place(others if can_move else live, state.block, len(live) - spare)
    return [Drop(state.block, candidate.node) for candidate in live if candidate.node not in kept]
