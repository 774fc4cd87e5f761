"""Which datanodes can take new bytes now, and what a writer is told where they are too few. placement.py chooses among
them.

A mount gives up its writes for NoSpace, and tries again for NotEnoughDatanodes. So NoSpace is not said while datanodes
are waited for with which the bytes would fit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import Final

from dfslib.errors import DfsError, NoSpace, NotEnoughDatanodes
from dfslib.model import BLOCK_SIZE, REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.membership.registry import Datanode, Registry

_ANY_SIZE: Final = 1
"""For a write of which only the number of datanodes counts."""


def _size_max(size: int | None) -> int:
    """A stream of unknown size may fill its block."""
    return size or BLOCK_SIZE


class Takers:
    """`required`: on how many datanodes a write of so many copies has to be. Sizes are in bytes."""

    def __init__(self, registry: Registry, monotonic: Callable[[], float], required: Callable[[int], int]) -> None:
        self._registry = registry
        self._monotonic = monotonic
        self._required = required
        self._streams: dict[BlockId, Counter[NodeId]] = {}
        self._streaming: Counter[NodeId] = Counter()
        """What the streams under way may still bring to each datanode."""

    def of_block(self, copies: int, full: Collection[NodeId] = ()) -> list[Datanode]:
        """`full`: those that the writer has found so. Raises NotEnoughDatanodes or NoSpace."""
        return self._quick(self._enough(copies, full=full), self._required(copies))

    def of_stream(self, copies: int, size: int | None) -> list[Datanode]:
        """A stream cannot be sent again, so those with less room than it may need are passed over, the fullest first,
        as far as that costs neither a replica nor a failure domain. `size`: None if it is not known. Raises
        NotEnoughDatanodes or NoSpace."""
        size_max = _size_max(size)
        nodes = self._enough(copies)
        usual = self._quick(nodes, self._required(copies))
        takers = {node.id: node for node in usual if self._unreserved(node) >= size_max}
        if copies == REPLICATION_ALL or len(takers) == len(usual):
            return usual
        spare = [node for node in self._likeliest_first(nodes, usual, size_max) if node.id not in takers]
        domains = {node.domain for node in takers.values()}
        domains_needed = min(copies, len({node.domain for node in usual}))
        for node in spare:
            would_refuse = size is not None and node.free < size
            if len(domains) < domains_needed and node.domain not in domains and not would_refuse:
                domains.add(node.domain)
                takers[node.id] = node
        for node in spare:
            if len(takers) < min(copies, len(usual)):
                takers[node.id] = node
        return list(takers.values())

    def besides(self, tried: Collection[NodeId], count: int) -> list[Datanode]:
        """For a block that needs so many more copies; none where they are fewer."""
        others = self._writable(tried)
        return self._quick(others, count) if len(others) >= count else []

    def stream_began(self, block: BlockId, nodes: Iterable[NodeId], size: int | None) -> None:
        """Its size counts against their room until `stream_ended`."""
        self._streams[block] = Counter(dict.fromkeys(nodes, _size_max(size)))
        self._streaming += self._streams[block]

    def stream_ended(self, block: BlockId) -> None:
        """Does nothing for a block that is no stream, or is none any more."""
        if (sizes := self._streams.pop(block, None)) is not None:
            self._streaming -= sizes

    def check_space(self, copies: int, size: int) -> None:
        """Raise NotEnoughDatanodes or NoSpace if a write of this size has no chance now."""
        free = [node.free for node in self._enough(copies, size=size or _ANY_SIZE)]
        if not self._fits(free, copies, size):
            reason = f"{size} bytes do not fit: {len(free)} datanodes have {sum(free)} bytes left for all copies"
            raise self.lack_of_room(reason, copies, size=size)

    def lack_of_room(
        self,
        reason: str,
        copies: int,
        *,
        size: int = _ANY_SIZE,
        full: Collection[NodeId] = (),
        is_one_late: bool = False,
    ) -> DfsError:
        """The error of a write that has found too little room. `is_one_late`: a datanode that is alive, and may have
        room, has not answered it in time."""
        away = [node for node in self._registry.awaited(self._monotonic()) if node.id not in full]
        # One that has not joined this process yet has not told of its room.
        free = [node.free if node.present else size for node in (*self._writable(full), *away)]
        if (away or is_one_late) and self._fits(free, copies, size):
            return NotEnoughDatanodes(f"{reason}, and others do not answer")
        self._registry.out_of_space_s = self._monotonic()
        return NoSpace(reason)

    def _fits(self, free: Iterable[int], copies: int, size: int) -> bool:
        # No datanode has two copies of a block, so more room than one copy takes is of no use on it.
        return sum(min(one, size) for one in free) >= size * self._required(copies)

    def _unreserved(self, node: Datanode) -> int:
        return node.room - self._streaming[node.id]

    def _likeliest_first(self, nodes: list[Datanode], usual: list[Datanode], size: int) -> list[Datanode]:
        """Other streams may bring far less than is reserved for them, so one that has the room now comes before all
        that have not."""
        quick = {node.id for node in usual}
        roomy = [node for node in nodes if node.room >= size]
        roomy.sort(key=lambda node: (node.id in quick, self._unreserved(node)), reverse=True)
        return roomy + sorted((node for node in usual if node.room < size), key=lambda node: node.room, reverse=True)

    def _writable(self, full: Collection[NodeId]) -> list[Datanode]:
        now_s = self._monotonic()
        return [one for one in self._registry.all() if self._registry.is_writable(one, now_s) and one.id not in full]

    def _enough(self, copies: int, *, size: int = _ANY_SIZE, full: Collection[NodeId] = ()) -> list[Datanode]:
        """All that take writes, slow ones too. Raises NotEnoughDatanodes or NoSpace where they are too few."""
        writable, required = self._writable(full), self._required(copies)
        if len(writable) >= required:
            return writable
        alive = len(self._registry.alive(self._monotonic()))
        if alive < required:
            raise NotEnoughDatanodes(f"{alive} datanodes are alive, a write needs {required}")
        raise self.lack_of_room(f"{alive - len(writable)} of {alive} datanodes are full", copies, size=size, full=full)

    def _quick(self, nodes: list[Datanode], needed: int) -> list[Datanode]:
        """Without the slow ones, unless too few are left then."""
        now_s = self._monotonic()
        quick = [node for node in nodes if not self._registry.is_slow(node, now_s)]
        return quick if len(quick) >= needed else nodes
