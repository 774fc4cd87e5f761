"""Which datanodes hold blocks in memory only, and of which files: what an fsync of a file has to wait for.

A mount's close leaves its blocks in the datanodes' memory; they are told to sync a few seconds later, or at once
when somebody asks for it. What a datanode held before it joined is not known, so it is told to sync then.

What counts is each block: an fsync has succeeded when each one of the file is on as many disks as a write needs, of
datanodes that have it still, as the metadata says. It waits for no more than that. A datanode that hangs, in whole or
in its disk, or whose disk fails (it may lose a block that it had in memory, and tells so before it says again that it
has synced), is made up for: the block is copied to another one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InputOutput, NotFound, Unavailable
from dfslib.model import BlockId, BlockRef, InodeId, NodeId, format_block
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.membership.registry import Registry
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn
from dfslib.namenode.namespace import content, holders, records
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import PeerSession, sync_datanode
from dfslib.transfer.proofs import has_block

log = logging.getLogger("dfs.unsynced")

_LOOKED_AT: Final = 200
"""Blocks in one step of the event loop: a millisecond."""
_COUNTED_MAX: Final = 100_000
"""Files; one that is forgotten is looked at once more."""
_LOOK_EVERY_S: Final = 1.0
"""While an fsync waits: whether a datanode went or came is told by nobody."""
_MAKE_UP_AFTER_S: Final = 3.0
"""Most disks have synced by then; a copy costs less than a wait for the others."""
_MADE_UP_MAX: Final = 1000
"""Blocks at a time."""
_ROUND_S: Final = 10.0
"""Datanodes that take longer to sync do not keep the others from being asked again."""
_PATIENCE_S: Final = 60.0
"""Time for a datanode to be started again, or for its blocks to be copied elsewhere."""
_SYNC_MAX_S: Final = 100.0
"""For disks that are busy. Less than a mount waits, so that it is told the reason."""


class _Datanode:
    """One datanode's debts. `before_join`: blocks that nobody counted. `begun`: how many syncs of it were; `done`: the
    number of the last one that succeeded; `failure`: why the last one did not."""

    def __init__(self) -> None:
        self.inodes: set[InodeId] = set()
        self.before_join = True
        self.doubted: set[BlockId] = set()
        """Blocks that the metadata says it has, and that it may have lost before they were entered."""
        self.syncing: frozenset[InodeId] = frozenset()
        self.syncing_all = False
        self.run: asyncio.Task[None] | None = None
        self.begun = 0
        self.done = 0
        self.failure: DfsError | None = None

    def owes(self, ino: InodeId) -> bool:
        return self.before_join or ino in self.inodes

    @property
    def may_owe_anything(self) -> bool:
        return self.before_join or (self.run is not None and self.syncing_all)

    def is_paying(self, ino: InodeId) -> bool:
        return self.run is not None and (self.syncing_all or ino in self.syncing)

    def due(self, ino: InodeId) -> int:
        """The number of the first sync that has in it what was written of the file up to now; 0 where all is on disk.
        What is written later is another one's to wait for: else the wait might never end."""
        return self.begun + 1 if self.owes(ino) else self.begun if self.is_paying(ino) else 0

    def has_paid(self, due: int) -> bool:
        return self.done >= due and (due == 0 or not self.may_owe_anything)


class _Short(NamedTuple):
    """Blocks that are on too few disks, and on how many they have to be. `lost`: one that no datanode has."""

    blocks: dict[BlockId, int]
    lost: BlockId | None


class Unsynced:
    def __init__(
        self,
        session: PeerSession,
        engine: MetadataEngine,
        registry: Registry,
        in_flight: InFlight,
        monotonic: Callable[[], float],
        required: Callable[[], int],
        make_up: Callable[[Mapping[BlockId, int], Collection[NodeId]], None],
        lacks: Callable[[NodeId, BlockId], Awaitable[None]],
        patience_s: float = _PATIENCE_S,
    ) -> None:
        """`required`: copies that a write needs where its file has as many. `make_up` is called with blocks that need
        so many copies, and the datanodes whose copies do not count for now. `lacks` enters that a datanode has no
        copy. `patience_s`: how long an fsync waits for datanodes that are away."""
        self._session = session
        self._engine = engine
        self._registry = registry
        self._in_flight = in_flight
        self._monotonic = monotonic
        self._required = required
        self._make_up = make_up
        self._lacks = lacks
        self._patience_s = patience_s
        self._nodes: dict[NodeId, _Datanode] = {}
        self._blocks: dict[InodeId, dict[BlockId, int]] = {}
        """Blocks of files that are not known to be on enough disks, and how many that are."""
        self._counted: set[InodeId] = set()
        """Files of which all that was written before this process began has been looked at. That all datanodes have
        synced since says nothing of it: they may have lost their power first."""

    def joined(self, node: NodeId) -> None:
        """What it holds from before is not known."""
        self._nodes.setdefault(node, _Datanode()).before_join = True

    def doubt(self, node: NodeId, block: BlockId) -> None:
        """A datanode may have lost a block while it was in flight, of which no report tells. To be called before anyone
        is told of the commit: the copy counts once the datanode has shown it."""
        with suppress(DfsError):  # as while a leader's lease is out: then it is looked up before the datanode is asked
            if not self._engine.read(lambda txn: holders.is_holder(txn, node, block)):
                return
        self.joined(node)  # so that each fsync has it asked
        self._nodes[node].doubted.add(block)

    def note(self, ino: InodeId, blocks: Collection[BlockRef]) -> None:
        """Blocks of a file are committed that their datanodes have in memory. To be called before anyone is told of
        the commit."""
        required = self._required()
        for ref in blocks:
            self._blocks.setdefault(ino, {})[ref.block] = min(required, len(ref.nodes))
            for node in ref.nodes:
                self._nodes.setdefault(node, _Datanode()).inodes.add(ino)

    def noted(self, ino: InodeId) -> Collection[BlockId]:
        """Those of a file that are not known to be on enough disks."""
        return self._blocks.get(ino, {}).keys()

    def shared(self, source: InodeId, target: InodeId) -> None:
        """A file gets ranges of another one, whose blocks may be in memory only. To be called as `note`."""
        if blocks := self._blocks.get(source):
            self._blocks.setdefault(target, {}).update(blocks)
        for debts in self._nodes.values():
            if source in debts.inodes or debts.is_paying(source):
                debts.inodes.add(target)

    async def sync(self, ino: InodeId) -> None:
        """Return when each committed block of a file is on as many disks as a write needs, of datanodes that have it.

        What was written before this process began has to be on one: with how many it was acknowledged is not known.
        Raises InputOutput where a block is lost, and after a time Unavailable or what the datanodes answered.
        """
        blocks = dict(self._blocks.get(ino, {}))
        dues = {node: debts.due(ino) for node, debts in self._nodes.items()}
        uncounted = ino not in self._counted
        if uncounted:
            found = await asyncio.to_thread(self._engine.read, lambda txn: _blocks_of(txn, ino))
            blocks = dict.fromkeys(found, 1) | blocks
        began_s = self._monotonic()
        while True:
            # One that has come since may have lost its power before.
            dues |= {node: debts.due(ino) for node, debts in self._nodes.items() if node not in dues}
            runs = self._collect(dues)
            unpaid = {node for node, due in dues.items() if not self._nodes[node].has_paid(due)}
            short = await self._look_at(ino, blocks, unpaid)
            if short is None:
                break
            if short.lost is not None and not unpaid:
                raise InputOutput(f"block {format_block(short.lost)} was lost before it was on disk")
            waited_s = self._monotonic() - began_s
            if waited_s >= (_SYNC_MAX_S if runs else self._patience_s):
                raise self._reason(unpaid)
            if not runs or waited_s >= _MAKE_UP_AFTER_S:
                self._make_up(short.blocks, unpaid)
            if runs:
                await asyncio.wait(runs, timeout=_LOOK_EVERY_S, return_when=asyncio.FIRST_COMPLETED)
            else:
                await asyncio.sleep(_LOOK_EVERY_S)
        if uncounted:
            self._note_counted(ino)

    def _collect(self, dues: Mapping[NodeId, int]) -> list[asyncio.Task[None]]:
        """The syncs that are waited for. Each datanode is asked once; one that fails is asked again by `run_once`."""
        runs = []
        for node in self._registry.readable(self._monotonic()):
            debts, due = self._nodes.get(node.id), dues.get(node.id, 0)
            if debts is not None and not debts.has_paid(due):
                if debts.run is None and debts.begun < due:
                    self._start(node.id, debts)
                if debts.run is not None:
                    runs.append(debts.run)
        return runs

    def _reason(self, unpaid: Collection[NodeId]) -> DfsError:
        """Why a file is not on enough disks."""
        for node in unpaid:
            if (failure := self._nodes[node].failure) is not None:
                return failure
        return Unavailable("too few of the datanodes that hold the file's last blocks are there")

    async def run_once(self) -> None:
        """Have all datanodes that are there sync what they have in memory. Those that take long go on by themselves."""
        readable = {node.id for node in self._registry.readable(self._monotonic())}
        for node_id in readable:
            debts = self._nodes.setdefault(node_id, _Datanode())
            if debts.run is None and (debts.before_join or debts.inodes):
                self._start(node_id, debts)
        for node_id, debts in self._nodes.items():
            if debts.run is not None and node_id not in readable:
                debts.run.cancel()  # it may be back before its answer would have been given up
        if runs := [debts.run for debts in self._nodes.values() if debts.run is not None]:
            await asyncio.wait(runs, timeout=_ROUND_S)
        for ino in list(self._blocks):
            if not any(debts.owes(ino) or debts.is_paying(ino) for debts in self._nodes.values()):
                await self._look_at(ino, dict(self._blocks.get(ino, {})), ())

    async def close(self) -> None:
        """End what runs."""
        runs = [debts.run for debts in self._nodes.values() if debts.run is not None]
        for run in runs:
            run.cancel()
        await asyncio.gather(*runs, return_exceptions=True)

    def _note_counted(self, ino: InodeId) -> None:
        if len(self._counted) >= _COUNTED_MAX:
            self._counted.clear()
        self._counted.add(ino)

    async def _look_at(self, ino: InodeId, blocks: Mapping[BlockId, int], unpaid: Collection[NodeId]) -> _Short | None:
        """Forget those of the blocks that are on enough disks, or that nobody needs; the others, if there are any.
        The datanodes that are not `unpaid` have synced all that they have of the file, if they have come at all."""
        paid = self._nodes.keys() - unpaid
        found = _Short({}, None)
        for some in _batches(sorted(blocks)):
            sure = {node for node in paid if self._nodes[node].doubted.isdisjoint(some)}
            left = self._engine.read(partial(_short_of, {one: blocks[one] for one in some}, sure))
            if len(found.blocks) < _MADE_UP_MAX:
                found = _Short(found.blocks | left.blocks, found.lost or left.lost)
            if (noted := self._blocks.get(ino)) is not None:
                # One whose commit is on its way is not in the metadata yet.
                for one in some:
                    if one not in left.blocks and one not in self._in_flight:
                        noted.pop(one, None)
                if not noted:
                    del self._blocks[ino]
            await asyncio.sleep(0)
        return found if found.blocks else None

    def _start(self, node: NodeId, debts: _Datanode) -> None:
        debts.syncing, debts.inodes = frozenset(debts.inodes), set()
        debts.syncing_all, debts.before_join = debts.before_join, False
        debts.begun += 1
        debts.run = asyncio.create_task(self._run(node, debts), name=f"sync-{node}")

    async def _run(self, node: NodeId, debts: _Datanode) -> None:
        done = False
        try:
            await self._request(node, debts.doubted)
            done = True
            debts.done, debts.failure = debts.begun, None
        except DfsError as error:
            debts.failure = error
            log.warning(event("datanode did not sync", node=node, error=error, action="asked again"))
        finally:
            if not done:
                debts.inodes |= debts.syncing
                debts.before_join |= debts.syncing_all
            debts.run, debts.syncing, debts.syncing_all = None, frozenset(), False

    async def _request(self, node: NodeId, doubted: set[BlockId]) -> None:
        datanode = self._registry.get(node)
        if datanode is None:
            raise Unavailable(f"datanode {node} is gone")
        await sync_datanode(self._session, datanode.url)
        for block in sorted(doubted):
            await self._settle(node, datanode.url, block)
            doubted.discard(block)

    async def _settle(self, node: NodeId, url: str, block: BlockId) -> None:
        """Have the metadata say whether a datanode has a block. Raises DfsError."""
        record = self._engine.read(lambda txn: records.find_block(txn, block))
        if record is None or node not in record.nodes:
            return
        is_there = await has_block(self._session, url, block, record.size, record.crc32c)
        if is_there is None:
            raise Unavailable(f"datanode {node} does not tell whether it has block {format_block(block)}")
        if not is_there:
            await self._lacks(node, block)


def _batches(blocks: list[BlockId]) -> Iterator[list[BlockId]]:
    rest = iter(blocks)
    while some := list(islice(rest, _LOOKED_AT)):
        yield some


def _short_of(blocks: Mapping[BlockId, int], paid: Collection[NodeId], txn: ReadTxn) -> _Short:
    """Those that a file has, and that are on fewer disks than they have to be."""
    short: dict[BlockId, int] = {}
    lost: BlockId | None = None
    for block, copies in blocks.items():
        record = records.find_block(txn, block)
        if record is None or record.live == 0 or record.deferred:
            continue
        if sum(node in paid for node in record.nodes) < copies:
            short[block] = copies
            lost = lost if record.nodes else block
    return _Short(short, lost)


def _blocks_of(txn: ReadTxn, ino: InodeId) -> set[BlockId]:
    try:
        return {extent.block for extent in content.read_extents(txn, ino)}
    except NotFound:
        return set()
