"""From bytes to a block on enough datanodes: placement, fan-out, and what counts as written."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from typing import Final

from dfslib.errors import BlockGone, DfsError, InputOutput, NoSpace, NotEnoughDatanodes, Unavailable
from dfslib.model import REPLICATION_DEFAULT, BlockId, BlockRef, NodeId, Origin
from dfslib.namenode.blocks.discarding import Discarding
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.blocks.placement import Candidate, place
from dfslib.namenode.blocks.takers import Takers
from dfslib.namenode.membership.registry import Datanode, NodeState, Registry
from dfslib.runtime.tasks import Tasks
from dfslib.runtime.tls import ClientTls
from dfslib.transfer.block_client import BlockClient
from dfslib.transfer.block_source import read_block
from dfslib.transfer.fan_out import Delivery, FanOut, FanOutResult, Patience, Recipient, fan_out
from dfslib.transfer.peer_session import PeerSession

_DEFAULT_MIN_REPLICAS: Final = 2
_LOOK_S: Final = 0.01
_LOOKS: Final = 500
"""While datanodes may come back: five seconds, by whatever clock."""
_FAILED: Final = -1
"""In place of the count of a datanode's joins, and equal to none: it did not acknowledge the block, or has lost it."""
_GONE: Final = (NodeState.SUSPECT, NodeState.DEAD)


class BlockWriter:
    """Writes new blocks. Each one is held in flight until the caller releases it."""

    def __init__(
        self,
        session: PeerSession,
        registry: Registry,
        in_flight: InFlight,
        discarding: Discarding,
        tasks: Tasks,
        new_id: Callable[[], BlockId],
        monotonic: Callable[[], float],
        *,
        replication: int,
        min_replicas: int | None,
        stall_timeout_s: float,
        on_short: Callable[[], None] = lambda: None,
        on_doubt: Callable[[NodeId, BlockId], None] = lambda node, block: None,
        writing: Callable[[NodeId, BlockId], str] = lambda node, block: "",
        tls: ClientTls | None = None,
    ) -> None:
        """`on_short` is called when a block was accepted with fewer copies than it was placed for, `on_doubt` where a
        datanode may have lost one that was in flight until now. `writing` gives the pass for a new block at a
        datanode."""
        self._session = session
        self._registry = registry
        self._in_flight = in_flight
        self._discarding = discarding
        self._tasks = tasks
        self._new_id = new_id
        self._monotonic = monotonic
        self._replication = replication
        self._min_replicas = min_replicas
        self._stall_timeout_s = stall_timeout_s
        self._takers = Takers(registry, monotonic, self.required)
        self._sent_to: dict[BlockId, dict[NodeId, int]] = {}
        """Of each block in flight: where it goes, and the process there (`Datanode.joins`) when it began to."""
        self._granted: set[BlockId] = set()
        """Those of mounts for which no commit is under way."""
        self._client = BlockClient(tls)
        self._on_short = on_short
        self._on_doubt = on_doubt
        self._writing = writing

    async def close(self) -> None:
        """End the kept connections."""
        await self._client.close()

    def copies(self, replication: int) -> int:
        """A file's replication with the cluster's default put in: a number, or REPLICATION_ALL."""
        return self._replication if replication == REPLICATION_DEFAULT else replication

    def required(self, copies: int) -> int:
        """Copies that must be on disk before a write counts."""
        required = self._min_replicas or min(_DEFAULT_MIN_REPLICAS, max(1, self._registry.count))
        return min(required, copies) if copies > 0 else required

    @property
    def has_datanodes(self) -> bool:
        """Whether any is known, alive or not."""
        return self._registry.count > 0

    def expected(self, copies: int) -> int:
        """On how many datanodes a block is that is written now, if none of them fails. Raises NotEnoughDatanodes or
        NoSpace."""
        found = len(self._takers.of_block(copies))
        return min(found, copies) if copies > 0 else found

    async def until_back(self, copies: int) -> None:
        """Wait for as many datanodes as a write needs, where they may come back yet: those of a namenode that has
        started, or leads its group now, need a moment."""
        for _ in range(_LOOKS):
            now = self._monotonic()
            if not self._registry.may_come_back(now) or len(self._registry.alive(now)) >= self.required(copies):
                return
            await asyncio.sleep(_LOOK_S)

    def room(self, owed_bytes: int) -> int | None:
        """Bytes that fit beside those that are still to be written, in as many copies as a write needs; None where too
        few datanodes are there."""
        free = sorted(node.room for node in self._registry.alive(self._monotonic()))
        required = self.required(self._replication)
        return max(0, free[-required] - owed_bytes) if len(free) >= required else None

    def stored(self, ref: BlockRef) -> None:
        """Count a new block against the room of its datanodes, until their next heartbeats."""
        for node in ref.nodes:
            if (datanode := self._registry.get(node)) is not None:
                datanode.taken += ref.size

    def check_space(self, copies: int, size: int = 0) -> None:
        """Raise NotEnoughDatanodes or NoSpace if a write has no chance now, of `size` bytes as far as that is known."""
        self._takers.check_space(copies, size)

    async def write(
        self, data: bytes, origins: Sequence[Origin], copies: int, writers: int = 1, *, sync: bool = True
    ) -> BlockRef:
        """Store one block that is in memory, held in flight for so many writers. Without `sync` it is in the
        datanodes' memory then, and somebody has to see to it that they are told to sync (unsynced.py).

        Raises NotEnoughDatanodes or NoSpace; then nothing is held.
        """
        block, targets = self._start(self._takers.of_block(copies), copies, writers)
        stored = False
        try:

            async def send(some: Sequence[Recipient]) -> FanOutResult:
                delivery = Delivery(block, some, origins, self._patience(copies), sync=sync)
                return await fan_out(self._client, delivery, data)

            result = await self._complete(await send(targets), targets, copies, send)
            ref = self.accept(result, copies)
            stored = True
        finally:
            if not stored:
                for _ in range(writers):
                    self.release(block, [target.node for target in targets], used=False)
        return ref

    def grant(
        self, copies: int, near: Collection[NodeId] = (), full: Collection[NodeId] = ()
    ) -> tuple[BlockId, list[Recipient]]:
        """A new block that somebody else is going to write, and where; held in flight. `near`: the datanodes of his
        host. `full`: those that he has found so. Raises NotEnoughDatanodes or NoSpace."""
        block, targets = self._start(self._takers.of_block(copies, full), copies, 1, near)
        self._granted.add(block)
        return block, targets

    @contextmanager
    def committing(self, blocks: Collection[BlockId]) -> Iterator[None]:
        """Around the commit of blocks that were granted: a drain waits for them from now on, unless that fails.

        Raises BlockGone where a datanode of theirs is drained or forgotten: it may have been called safe to remove.
        """
        for block in blocks:
            if any((one := self._registry.get(node)) is None or one.drained for node in self._sent_to[block]):
                raise BlockGone("the block was granted on a datanode that is taken away")
        self._granted.difference_update(blocks)
        try:
            yield
        except Exception:  # one that is cancelled may be done all the same
            self._granted.update(block for block in blocks if block in self._sent_to)
            raise

    def stream(
        self, size: int | None, origins: Sequence[Origin], copies: int, home: NodeId | None = None
    ) -> OutgoingBlock:
        """Begin a block that is sent while it arrives. Raises NotEnoughDatanodes or NoSpace.

        `home`: the first holder of the file's first block, to which its readers are sent; that one, if it
        gets this block too, keeps it cached.
        """
        block, targets = self._start(self._takers.of_stream(copies, size), copies, 1)
        self._takers.stream_began(block, (target.node for target in targets), size)
        targets.sort(key=lambda target: target.node != home)
        delivery = Delivery(block, targets, origins, self._patience(copies), home=targets[0].node)
        return OutgoingBlock(self, FanOut(self._client, delivery, size), delivery, targets, copies)

    async def complete_open(
        self, result: FanOutResult, delivery: Delivery, targets: list[Recipient], copies: int
    ) -> BlockRef:
        """Accept a block that was streamed. Where too few datanodes have it, one that has passes it on to others.

        Raises NotEnoughDatanodes or NoSpace.
        """
        urls = [target.url for target in targets if target.node in result.stored]

        async def send(some: Sequence[Recipient]) -> FanOutResult:
            fan = FanOut(self._client, delivery._replace(targets=some, home=None), result.size)
            finished = False
            try:
                with suppress(InputOutput, Unavailable):  # then they have too little of it
                    async with aclosing(read_block(self._session, urls, result.block, 0, result.size)) as pieces:
                        async for piece in pieces:
                            await fan.send(piece)
                finished = True
            finally:
                if not finished:
                    await fan.abort()
            return await fan.finish()

        return self.accept(await self._complete(result, targets, copies, send) if urls else result, copies)

    def release(self, block: BlockId, nodes: Sequence[NodeId], *, used: bool) -> None:
        """A writer is done with a block. What nobody used is deleted from the datanodes."""
        unsure = self._in_flight.release(block, used=used)
        self.doubt_successors([block])
        if not self._in_flight.is_held(block):
            self._granted.discard(block)
            self._takers.stream_ended(block)
            sent_to = self._sent_to.pop(block, {})
            if any((datanode := self._registry.get(node)) is not None and datanode.drained for node in sent_to):
                self._on_short()
        if unsure:
            self._tasks.spawn(self._discarding.discard([block], nodes), f"discard-{block:x}")

    def joined(self, node: NodeId) -> None:
        """Its report is going to pass over a pack that some files have already, while others are still to get it."""
        self.doubt_successors(
            block for block, sent_to in self._sent_to.items() if node in sent_to and block not in self._granted
        )

    def count_sent_to(self, node: NodeId) -> int:
        """Blocks of uploads and commits that are under way. Not those that are only granted: a mount may never write
        them, and `committing` refuses them behind a drain."""
        return sum(node in nodes for block, nodes in self._sent_to.items() if block not in self._granted)

    def count_granted_on(self, node: NodeId) -> int:
        """Those that `count_sent_to` leaves out."""
        return sum(node in self._sent_to[block] for block in self._granted)

    def accepted_without(self, nodes: Collection[NodeId]) -> None:
        """A mount's block was accepted, and these, which it was granted on, did not answer that they have it: some may
        have it all the same, and it lacks copies."""
        for node in nodes:
            self._registry.gave_up(node)
        self.slowed(nodes)
        if nodes:
            self._on_short()

    def lost_at(self, node: NodeId, blocks: Iterable[int]) -> None:
        """A datanode has lost these, or has failed to take them. No report says anything of those that are in flight:
        it is asked for one when they have landed."""
        for block in map(BlockId, blocks):
            if block in self._sent_to:
                self._sent_to[block][node] = _FAILED

    def lost_track(self) -> None:
        """A block that an earlier process of the namenode has granted is given up. It may have come to its datanodes
        after their first reports here, and nobody knows which they are: all are asked to report once more."""
        for node in self._registry.all():
            self._registry.gave_up(node.id)

    def slowed(self, nodes: Collection[NodeId]) -> None:
        """These did not take a mount's block in time: the next ones go to others."""
        for node in nodes:
            self._registry.slowed(node, self._monotonic())

    def doubt_successors(self, blocks: Iterable[BlockId]) -> None:
        """What a process had acknowledged before it ended, its successor may lack: it may have been in memory only,
        or the volume is a copy. No report tells that while a block is in flight, so the next one has to. The same
        holds for a datanode that failed, and may have the block all the same."""
        for block in blocks:
            for node, joins in self._sent_to.get(block, {}).items():
                if (datanode := self._registry.get(node)) is not None and datanode.joins != joins:
                    self._registry.gave_up(node)
                    self._on_doubt(node, block)

    async def _complete(
        self,
        result: FanOutResult,
        targets: list[Recipient],
        copies: int,
        send: Callable[[Sequence[Recipient]], Awaitable[FanOutResult]],
    ) -> FanOutResult:
        """Where too few datanodes have taken a block, `send` it to others, as long as there are any; they are added to
        the `targets`. One that was left behind is among them once more: who was ahead of it may have failed since."""
        tried = {target.node for target in targets}.difference(result.left_behind)
        while (missing := self.required(copies) - len(result.stored)) > 0:
            if not (others := self._takers.besides(tried, missing)):
                break
            some = self._take(others, result.block, missing)
            tried.update(target.node for target in some)
            targets += [one for one in some if one.node not in result.left_behind]
            more = await send(some)
            if (more.size, more.crc32c) != (result.size, result.crc32c):
                break
            result = result._replace(
                stored=(*result.stored, *more.stored),
                failures={node: why for node, why in result.failures.items() if node not in more.stored}
                | more.failures,
                slow=(*result.slow, *more.slow),
            )
        return result

    def _patience(self, copies: int) -> Patience:
        return Patience(self._stall_timeout_s, self.required(copies), self._is_gone)

    def _is_gone(self, node: NodeId) -> bool:
        """One that is stopped or drained takes what was begun to its end."""
        datanode = self._registry.get(node)
        return datanode is None or self._registry.state(datanode, self._monotonic()) in _GONE

    def _start(
        self, takers: Sequence[Datanode], copies: int, writers: int, near: Collection[NodeId] = ()
    ) -> tuple[BlockId, list[Recipient]]:
        block = self._new_id()
        targets = self._take(takers, block, copies, near)
        for _ in range(writers):
            self._in_flight.hold(block)
        return block, targets

    def _take(
        self, takers: Sequence[Datanode], block: BlockId, copies: int, near: Collection[NodeId] = ()
    ) -> list[Recipient]:
        """Those that the block goes to now."""
        targets = []
        sent_to = self._sent_to.setdefault(block, {})
        for node in place([Candidate(one.id, one.domain, one.free) for one in takers], block, copies, near):
            datanode = self._registry.get(node)
            assert datanode is not None
            targets.append(Recipient(node, datanode.url, self._writing(node, block)))
            sent_to[node] = datanode.joins
        return targets

    def accept(self, result: FanOutResult, copies: int) -> BlockRef:
        """The block, if enough datanodes have it; what failed is noted about the others."""
        self._takers.stream_ended(result.block)
        for node, error in result.failures.items():
            if node not in result.slow:
                self._note(node, error)
            self._registry.gave_up(node)
            self.lost_at(node, [result.block])
        for node in result.slow:
            self._registry.slowed(node, self._monotonic())
        required = self.required(copies)
        if len(result.stored) < required:
            if any(isinstance(error, NoSpace) for error in result.failures.values()):
                reason = f"only {len(result.stored)} datanodes had space, a write needs {required}"
                is_one_late = not result.failures.keys().isdisjoint(result.slow)
                raise self._takers.lack_of_room(reason, copies, is_one_late=is_one_late)
            raise NotEnoughDatanodes(f"{len(result.stored)} datanodes took the write, it needs {required}")
        if result.failures:
            self._on_short()
        ref = BlockRef(result.block, result.size, result.crc32c, result.stored)
        self.stored(ref)
        return ref

    def _note(self, node: NodeId, error: DfsError) -> None:
        if isinstance(error, (NoSpace, InputOutput)):  # its disk fails: avoided until it says otherwise
            self._registry.refused_for_space(node)
        elif isinstance(error, Unavailable) and (datanode := self._registry.get(node)):
            self._registry.lost(node, datanode.beat)


class OutgoingBlock:
    """A block under way; ends with `finish` or `abort`."""

    def __init__(
        self, writer: BlockWriter, fan: FanOut, delivery: Delivery, targets: list[Recipient], copies: int
    ) -> None:
        self.block = fan.block
        self._writer = writer
        self._fan = fan
        self._delivery = delivery
        self._targets = targets
        self._copies = copies

    @property
    def nodes(self) -> list[NodeId]:
        """Those that may have it, or something of it."""
        return [target.node for target in self._targets]

    @property
    def size(self) -> int:
        return self._fan.size

    async def send(self, chunk: bytes) -> None:
        """Raises NotEnoughDatanodes or NoSpace once no datanode is left."""
        try:
            await self._fan.send(chunk)
        except Unavailable:
            await self.finish()
            raise

    async def finish(self) -> BlockRef:
        """Raises NotEnoughDatanodes or NoSpace; the block stays held either way."""
        return await self._writer.complete_open(await self._fan.finish(), self._delivery, self._targets, self._copies)

    async def abort(self) -> None:
        await asyncio.shield(self._fan.abort())

    def release(self, *, used: bool) -> None:
        self._writer.release(self.block, self.nodes, used=used)
