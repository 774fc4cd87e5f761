"""Tracks the blocks that datanodes hold only in memory, so that an fsync of a file knows what to wait for.

A mount's close leaves its blocks in the datanodes' page cache. The datanodes are synced periodically, or at once for an
fsync. A datanode is also synced when it joins, because its earlier state is unknown.

An fsync succeeds as soon as every block of the file is on as many disks as a write needs, counting only the holders
that the metadata still lists. If a datanode or its disk hangs or fails, the block is copied to another one. A datanode
that loses an unsynced block reports the loss before it confirms another sync.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InputOutput, NotFound, Unavailable
from dfslib.model import REPLICATION_ALL, BlockId, BlockRef, InodeId, NodeId, format_block
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import sync_datanode
from dfslib.transfer.proofs import has_block
from dfslib.tree import holders, records
from dfslib.tree.transactions.engine import ReadTxn

log = logging.getLogger("dfs.unsynced")

_STEP_BLOCKS: Final = 200
"""Blocks checked per event loop step: about a millisecond."""
_COUNTED_MAX: Final = 100_000
"""The most files remembered as checked. A forgotten one is simply checked again."""
_POLL_S: Final = 1.0
"""How often a waiting fsync rechecks, since nothing notifies it when a datanode joins or leaves."""
_COPY_AFTER_S: Final = 3.0
"""How long an fsync waits before it has the block copied to another datanode. Most disks have synced by then, and after
that copying costs less than waiting.
"""
_COPIED_MAX: Final = 1000
"""The most blocks that one fsync has copied at a time."""
_ROUND_S: Final = 10.0
"""The longest wait per round, so that a slow datanode does not delay the next sync of the others."""
_AWAY_TIMEOUT_S: Final = 60.0
"""How long an fsync waits for an absent datanode: enough for it to restart, or for its blocks to be copied."""
_SYNC_MAX_S: Final = 100.0
"""The longest wait for busy disks. It is below a mount's timeout, so that the mount gets the real error."""


class _SyncState:
    """Tracks the files whose blocks one datanode has not synced to disk yet, and its sync requests.

    If `before_join` is set, the datanode may also have unsynced blocks of unknown files. `begun` counts the syncs
    started, `done` is the number of the last successful one, and `failure` is the error if the latest one failed.
    """

    def __init__(self) -> None:
        self.inodes: set[InodeId] = set()
        self.before_join = True
        self.doubted: set[BlockId] = set()
        """Blocks that the metadata lists for it, but that it may have lost before they were committed."""
        self.syncing: frozenset[InodeId] = frozenset()
        self.syncing_all = False
        self.run: asyncio.Task[None] | None = None
        self.begun = 0
        self.done = 0
        self.failure: DfsError | None = None

    def is_dirty(self, ino: InodeId) -> bool:
        return self.before_join or ino in self.inodes

    @property
    def has_unknown_blocks(self) -> bool:
        return self.before_join or (self.run is not None and self.syncing_all)

    def is_syncing(self, ino: InodeId) -> bool:
        return self.run is not None and (self.syncing_all or ino in self.syncing)

    def due(self, ino: InodeId) -> int:
        """Return the number of the first sync that covers the file's writes so far, or 0 if they are all on disk.

        Later writes are excluded, or an fsync might wait forever.
        """
        return self.begun + 1 if self.is_dirty(ino) else self.begun if self.is_syncing(ino) else 0

    def has_synced(self, due: int) -> bool:
        return self.done >= due and (due == 0 or not self.has_unknown_blocks)


class _Short(NamedTuple):
    """The blocks of a file that are synced on too few disks, each with the number of disks that it needs.

    `lost` is a block that no datanode has, if there is one.
    """

    blocks: dict[BlockId, int]
    lost: BlockId | None


class Unsynced:
    def __init__(self, context: BlockContext, repair: Repair, away_timeout_s: float = _AWAY_TIMEOUT_S) -> None:
        """Set up the tracking of unsynced blocks. `away_timeout_s` is how long an fsync waits for absent datanodes."""
        self._context = context
        self._session = context.session
        self._engine = context.engine
        self._registry = context.registry
        self._monotonic = context.clock.monotonic_s
        self._repair = repair
        self._away_timeout_s = away_timeout_s
        self._nodes: dict[NodeId, _SyncState] = {}
        self._blocks: dict[InodeId, dict[BlockId, int]] = {}
        """For each file, the blocks not known to be on enough disks, with the number that each needs."""
        self._counted: set[InodeId] = set()
        """Files whose blocks from before this process started have been checked. That every datanode has synced since
        proves nothing: they may have lost power first.
        """

    def joined(self, node: NodeId) -> None:
        """Schedule a full sync of a datanode that has joined, since its unsynced blocks are unknown."""
        self._nodes.setdefault(node, _SyncState()).before_join = True

    def doubt(self, node: NodeId, block: BlockId) -> None:
        """Stop counting a replica until its datanode confirms that it has it.

        The datanode may have lost the block in flight, which no report would show. Call this before the commit is
        acknowledged.
        """
        with suppress(DfsError):  # e.g. the leader lease has lapsed; `_settle` then does the lookup
            if not self._engine.read(lambda txn: holders.is_holder(txn, node, block)):
                return
        self.joined(node)  # makes every fsync contact it
        self._nodes[node].doubted.add(block)

    def note(self, ino: InodeId, blocks: Collection[BlockRef]) -> None:
        """Record committed blocks of a file that are not synced yet. Call this before the commit is acknowledged."""
        required = self._context.required(REPLICATION_ALL)
        for ref in blocks:
            self._blocks.setdefault(ino, {})[ref.block] = min(required, len(ref.nodes))
            for node in ref.nodes:
                self._nodes.setdefault(node, _SyncState()).inodes.add(ino)

    def noted(self, ino: InodeId) -> Collection[BlockId]:
        """Return a file's blocks that are not known to be on enough disks."""
        return self._blocks.get(ino, {}).keys()

    def all_noted(self) -> tuple[Mapping[InodeId, Collection[BlockId]], bool]:
        """Return `noted` of every file, and whether a datanode may also have unknown unsynced blocks.

        Any thread may call this, but must copy what it iterates over.
        """
        for state in list(self._nodes.values()):
            if state.before_join or state.syncing_all:
                return self._blocks, True
        return self._blocks, False

    def shared(self, source: InodeId, target: InodeId) -> None:
        """Record that `target` now shares blocks of `source`, which may be unsynced. Call this before the commit is
        acknowledged.
        """
        if blocks := self._blocks.get(source):
            self._blocks.setdefault(target, {}).update(blocks)
        for state in self._nodes.values():
            if source in state.inodes or state.is_syncing(source):
                state.inodes.add(target)

    async def sync(self, ino: InodeId) -> None:
        """Wait until every committed block of a file is on as many disks as a write needs.

        A block written before this process started needs only one disk, because its acknowledged replica count is
        unknown. Raises InputOutput if a block is lost, and after a timeout Unavailable or a datanode's error.
        """
        blocks = dict(self._blocks.get(ino, {}))
        dues = {node: state.due(ino) for node, state in self._nodes.items()}
        uncounted = ino not in self._counted
        if uncounted:
            found = await asyncio.to_thread(self._engine.read, lambda txn: _blocks_of(txn, ino))
            blocks = dict.fromkeys(found, 1) | blocks
        began_s = self._monotonic()
        while True:
            # A datanode that has joined meanwhile may have lost power before.
            dues |= {node: state.due(ino) for node, state in self._nodes.items() if node not in dues}
            runs = self._collect(dues)
            pending = {node for node, due in dues.items() if not self._nodes[node].has_synced(due)}
            short = await self._check_blocks(ino, blocks, pending)
            if short is None:
                break
            if short.lost is not None and not pending:
                raise InputOutput(f"block {format_block(short.lost)} was lost before it was on disk")
            waited_s = self._monotonic() - began_s
            if waited_s >= (_SYNC_MAX_S if runs else self._away_timeout_s):
                raise self._reason(pending)
            if not runs or waited_s >= _COPY_AFTER_S:
                self._repair.copy_urgently(short.blocks, pending)
            if runs:
                await asyncio.wait(runs, timeout=_POLL_S, return_when=asyncio.FIRST_COMPLETED)
            else:
                await asyncio.sleep(_POLL_S)
        if uncounted:
            self._note_counted(ino)

    def _collect(self, dues: Mapping[NodeId, int]) -> list[asyncio.Task[None]]:
        """Start the syncs that are due, and return those to wait for. `run_once` retries the ones that fail."""
        runs = []
        for node in self._registry.readable(self._monotonic()):
            state, due = self._nodes.get(node.id), dues.get(node.id, 0)
            if state is not None and not state.has_synced(due):
                if state.run is None and state.begun < due:
                    self._start(node.id, state)
                if state.run is not None:
                    runs.append(state.run)
        return runs

    def _reason(self, pending: Collection[NodeId]) -> DfsError:
        """Return the error for an fsync that has timed out."""
        for node in pending:
            if (failure := self._nodes[node].failure) is not None:
                return failure
        return Unavailable("cannot sync the file: too few of the datanodes that hold its latest blocks are reachable")

    async def run_once(self) -> None:
        """Sync every reachable datanode that has unsynced blocks. Slow syncs continue in the background."""
        readable = {node.id for node in self._registry.readable(self._monotonic())}
        for node_id in readable:
            state = self._nodes.setdefault(node_id, _SyncState())
            if state.run is None and (state.before_join or state.inodes):
                self._start(node_id, state)
        for node_id, state in self._nodes.items():
            if state.run is not None and node_id not in readable:
                state.run.cancel()  # it may be back before the request would time out
        if runs := [state.run for state in self._nodes.values() if state.run is not None]:
            await asyncio.wait(runs, timeout=_ROUND_S)
        for ino in list(self._blocks):
            if not any(state.is_dirty(ino) or state.is_syncing(ino) for state in self._nodes.values()):
                await self._check_blocks(ino, dict(self._blocks.get(ino, {})), ())

    async def close(self) -> None:
        """Cancel the running syncs and wait for them to end."""
        runs = [state.run for state in self._nodes.values() if state.run is not None]
        for run in runs:
            run.cancel()
        await asyncio.gather(*runs, return_exceptions=True)

    def _note_counted(self, ino: InodeId) -> None:
        if len(self._counted) >= _COUNTED_MAX:
            self._counted.clear()
        self._counted.add(ino)

    async def _check_blocks(
        self, ino: InodeId, blocks: Mapping[BlockId, int], pending: Collection[NodeId]
    ) -> _Short | None:
        """Return those of `blocks` that are on too few disks, or None. Stop tracking those that are safe or unused.

        Every datanode that has joined and is not in `pending` has synced its blocks of the file.
        """
        synced = self._nodes.keys() - pending
        found = _Short({}, None)
        for some in _batches(sorted(blocks)):
            sure = {node for node in synced if self._nodes[node].doubted.isdisjoint(some)}
            left = self._engine.read(partial(_short_of, {one: blocks[one] for one in some}, sure))
            if len(found.blocks) < _COPIED_MAX:
                found = _Short(found.blocks | left.blocks, found.lost or left.lost)
            if (noted := self._blocks.get(ino)) is not None:
                # A block whose commit is pending is not in the metadata yet.
                for one in some:
                    if one not in left.blocks and one not in self._context.in_flight:
                        noted.pop(one, None)
                if not noted:
                    del self._blocks[ino]
            await asyncio.sleep(0)
        return found if found.blocks else None

    def _start(self, node: NodeId, state: _SyncState) -> None:
        state.syncing, state.inodes = frozenset(state.inodes), set()
        state.syncing_all, state.before_join = state.before_join, False
        state.begun += 1
        state.run = asyncio.create_task(self._run(node, state), name=f"sync-{node}")

    async def _run(self, node: NodeId, state: _SyncState) -> None:
        done = False
        try:
            await self._request(node, state.doubted)
            done = True
            state.done, state.failure = state.begun, None
        except DfsError as error:
            state.failure = error
            log.warning(event("datanode did not sync", node=node, error=error, action="retrying"))
        finally:
            if not done:
                state.inodes |= state.syncing
                state.before_join |= state.syncing_all
            state.run, state.syncing, state.syncing_all = None, frozenset(), False

    async def _request(self, node: NodeId, doubted: set[BlockId]) -> None:
        datanode = self._registry.get(node)
        if datanode is None:
            raise Unavailable(f"cannot sync datanode {node}: it was removed from the cluster")
        await sync_datanode(self._session, datanode.url)
        for block in sorted(doubted):
            await self._settle(node, datanode.url, block)
            doubted.discard(block)

    async def _settle(self, node: NodeId, url: str, block: BlockId) -> None:
        """Check whether a datanode has a block, and update the metadata if it does not. Raises DfsError."""
        record = self._engine.read(lambda txn: records.find_block(txn, block))
        if record is None or node not in record.nodes:
            return
        is_there = await has_block(self._session, url, block, record.size, record.crc32c)
        if is_there is None:
            raise Unavailable(f"cannot check whether datanode {node} has block {format_block(block)}")
        if not is_there:
            await self._repair.lacks(node, block)


def _batches(blocks: list[BlockId]) -> Iterator[list[BlockId]]:
    rest = iter(blocks)
    while some := list(islice(rest, _STEP_BLOCKS)):
        yield some


def _short_of(blocks: Mapping[BlockId, int], synced: Collection[NodeId], txn: ReadTxn) -> _Short:
    """Return the blocks in use that have fewer replicas on the `synced` datanodes than they need."""
    short: dict[BlockId, int] = {}
    lost: BlockId | None = None
    for block, copies in blocks.items():
        record = records.find_block(txn, block)
        if record is None or record.live == 0 or record.deferred or record.stripe:  # shards are written durably
            continue
        if sum(node in synced for node in record.nodes) < copies:
            short[block] = copies
            lost = lost if record.nodes else block
    return _Short(short, lost)


def _blocks_of(txn: ReadTxn, ino: InodeId) -> set[BlockId]:
    try:
        return {extent.block for _, page in records.scan_pages(txn, ino) for extent in page}
    except NotFound:
        return set()
