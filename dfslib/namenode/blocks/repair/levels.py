"""Which replicas to move so that all disks are about equally full. Pure.

A disk is a file system with one or more datanodes. Its level is used / (used + free), where `used` counts only blocks:
foreign data makes a disk smaller, not fuller. New blocks are placed in proportion to free space, which keeps levels
equal, so placement and rebalancing do not work against each other.

The band is the range of levels, TOLERANCE wide, that all disks can reach by moving the fewest bytes. Moves from above
the band to below it are all necessary. If replication rules allow none, any move across more than TOLERANCE is taken.
Each move lowers the sum of used² / size over all disks, so no sequence of moves returns to an earlier state.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.repair.moves import Move
from dfslib.namenode.blocks.repair.planner import BlockState, Member, keeps_domains

TOLERANCE: Final = 0.1
_BISECTIONS: Final = 40
"""Finds the band to a byte in a terabyte."""


@dataclass
class Disk:
    """A file system and the datanodes on it.

    `used` is the bytes that blocks take, and `size` the bytes available to blocks, whether used or free.
    """

    nodes: list[NodeId]
    used: int
    size: int

    @property
    def level(self) -> float:
        return self.used / self.size

    def excess(self, floor: float) -> float:
        """Return how many bytes the disk holds above the target range of fill levels, which starts at `floor`.

        The result is negative for a disk below that range.
        """
        return self.used - min(max(self.used, floor * self.size), (floor + TOLERANCE) * self.size)


def disks_of(members: Iterable[Member]) -> list[Disk]:
    """Return the disks of the datanodes that are alive and not drained."""
    sharing: dict[str, list[Member]] = {}
    for member in members:
        if member.is_safe:
            sharing.setdefault(_filesystem(member), []).append(member)
    disks = []
    for group in sharing.values():
        used = sum(member.used for member in group)
        if size := used + max(member.free for member in group):
            disks.append(Disk([member.node for member in group], used, size))
    return disks


def _filesystem(member: Member) -> str:
    return member.filesystem or member.node


class Levels:
    """Plans rebalancing moves, and tracks how full each disk will be after the moves planned so far.

    `floor` is the lower end of the band, the range of fill levels that all disks should reach.
    """

    def __init__(self, members: Mapping[NodeId, Member]) -> None:
        self._members = members
        self.disks: Final = disks_of(members.values())
        self._disk_of = {node: disk for disk in self.disks for node in disk.nodes}
        self._moved: set[BlockId] = set()
        low, high = 0.0, 1.0 - TOLERANCE
        for _ in range(_BISECTIONS):
            middle = (low + high) / 2
            low, high = (middle, high) if sum(disk.excess(middle) for disk in self.disks) > 0 else (low, middle)
        self.floor: Final = high

    @property
    def is_balanced(self) -> bool:
        levels = [disk.level for disk in self.disks]
        return not levels or max(levels) - min(levels) <= TOLERANCE

    def excess(self, disk: Disk) -> int:
        """Return the bytes that a disk should give away; negative for bytes that it should receive."""
        return round(disk.excess(self.floor))

    def route(self, excluded: Container[NodeId], *, is_strict: bool) -> tuple[NodeId, list[NodeId]] | None:
        """Choose the fullest datanode to move replicas from, and its possible targets, emptiest first.

        Return None if there is no such pair. Datanodes in `excluded` are not chosen as the source. `is_strict` allows
        only moves from above the band of target fill levels to below it.
        """
        sources = [node for node in self._disk_of if node not in excluded]
        if not sources:
            return None
        source = max(sources, key=lambda node: (self._disk_of[node].level, self._members[node].used))
        level = self._disk_of[source].level
        if is_strict and level <= self.floor + TOLERANCE:
            return None
        below = min(self.floor, level - TOLERANCE) if is_strict else level - TOLERANCE
        targets = [node for node, disk in self._disk_of.items() if disk.level < below and self._members[node].writable]
        targets.sort(key=lambda node: (self._disk_of[node].level, self._members[node].used))
        return (source, targets) if targets else None

    def move(self, state: BlockState, source: NodeId, targets: Iterable[NodeId]) -> Move | None:
        """Move a replica to the first suitable target, and update the levels. Return None if no target is suitable.

        Only a block with exactly the wanted replicas, all of them alive, is moved; others are left to repair.
        """
        unit = state.shard.stripe if state.shard else state.block  # two shards could move to the same domain
        if len(state.holders) != state.wanted or source not in state.holders or unit in self._moved:
            return None
        if not all(node in self._disk_of for node in state.holders):
            return None
        for target in targets:
            if self._keeps_spread(state, source, target) and self._helps(state.size, source, target):
                self._disk_of[source].used -= state.size
                self._disk_of[target].used += state.size
                self._moved.add(unit)
                return Move(state.block, state.size, source, target)
        return None

    def _keeps_spread(self, state: BlockState, source: NodeId, target: NodeId) -> bool:
        """Return whether the block stays on as many datanodes, failure domains and file systems."""
        if target in state.holders:
            return False
        if (shard := state.lone_shard) is not None:
            others = [node for at, nodes in enumerate(shard.holders) if at != shard.position for node in nodes]
            taken, goal = [self._members[node] for node in others if node in self._members], self._members[target]
            return all(one.domain != goal.domain for one in taken)
        before = [self._members[node] for node in state.holders]
        after = [self._members[target if node == source else node] for node in state.holders]
        during = [one.domain for one in (*before, self._members[target])]
        if not keeps_domains(during, [one.domain for one in after], state.wanted):
            return False  # repair would drop another replica, or none
        return len(set(map(_filesystem, after))) >= len(set(map(_filesystem, before)))

    def _helps(self, size: int, source: NodeId, target: NodeId) -> bool:
        """Return whether the block fits, and does not leave the target much fuller than the source."""
        giving, taking = self._disk_of[source], self._disk_of[target]
        overshoot = (taking.used + size) / taking.size - (giving.used - size) / giving.size
        return taking.used + size < taking.size and overshoot < TOLERANCE / 2
