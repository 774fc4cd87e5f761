"""Keeps an archive of the metadata on every datanode: occasional checkpoints, and log segments every few seconds.

A child process checks the whole store while it writes a checkpoint, so damage on disk never reaches the archive.
Segments come from the log's tail in memory. They are also shipped while a checkpoint is written, and before this
process has written one, since they normally continue those of the previous process.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dfslib.errors import Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.namenode.cluster.membership.registry import Datanode, Registry
from dfslib.namenode.replication.archive.chains import Chain, best_chain
from dfslib.namenode.replication.archive.cursor import ArchiveCursor
from dfslib.namenode.replication.archive.folder import Folder
from dfslib.namenode.replication.archive.sender import Sender
from dfslib.namenode.replication.archive.stretches import decode_commit
from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.store.checker import CheckFailed
from dfslib.namenode.store.checkpoint_format import RUNS_KEPT, Commit, Header
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import PeerSession
from dfslib.tree import keys
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.version import FORMAT_VERSION

log = logging.getLogger("dfs.checkpoint")

_SEGMENTS_MAX: Final = 1000
_SEGMENT_BYTES_MIN: Final = 16 << 20
"""A checkpoint is due when the segments exceed both this and half of the last checkpoint's size."""
_WAIT_S: Final = 2.0
"""How long a round waits for a checkpoint and for datanodes. Slower work continues during the next rounds."""
_LAST_S: Final = 10.0
_GAP_S: Final = 5.0
"""How much of the shutdown's time may go to a checkpoint that closes a gap."""
_AGAIN_S: Final = 30.0
"""The pause after a failed checkpoint. Each attempt starts a process."""

WriteCheckpoint = Callable[[Header, Path], Awaitable[Header]]
"""Durably writes a checkpoint of the last commit, given a template header and a path, and returns its real header.
Raises CheckFailed if the store is damaged or cannot be checked, and OSError.
"""


class Shipper:
    def __init__(
        self,
        session: PeerSession,
        engine: MetadataEngine,
        registry: Registry,
        cluster: Cluster,
        cursor: ArchiveCursor,
        write_checkpoint: WriteCheckpoint,
        folder: Path,
        wall_ns: Callable[[], int],
        monotonic: Callable[[], float],
    ) -> None:
        """Archive the metadata of `engine` on the datanodes, staging files in the dedicated `folder`."""
        self._engine = engine
        self._registry = registry
        self._cluster = cluster
        self._cursor = cursor
        self._write_checkpoint = write_checkpoint
        self._wall_ns = wall_ns
        self._monotonic = monotonic
        self._folder = Folder(folder)
        self._sender = Sender(session, self._folder, self._count, wall_ns)
        self._chain: Chain | None = None
        self._reached = 0
        """The last commit that was read from the log. A chain that ends before it has a gap."""
        self._is_continued = False
        """Whether the segments that this process ships continue those of the previous one."""
        self._copied = (0, 0)
        """The epoch and number of the last commit that a datanode has archived, along with all earlier ones."""
        self._time_ns = 0
        """When the log was last read."""
        self._round = asyncio.Lock()
        self._checkpointing: asyncio.Task[None] | None = None
        self._writing: asyncio.Task[None] | None = None
        self._not_before_s = monotonic()
        """The earliest time for the next attempt at a checkpoint."""

    def begin(self) -> None:
        """Delete the staged archive files of an earlier process, which may predate a restore. Raises OSError."""
        self._folder.begin()

    def opened(self) -> None:
        """Set the commit from which archiving resumes. Call this after `ArchiveCursor.opened`."""
        cursor = self._cursor
        self._reached = cursor.position if cursor.is_continued else cursor.opened_at
        self._is_continued = cursor.is_continued

    def joined(self, node: NodeId) -> None:
        """Discard the cached list of a datanode's archive files, because it has just joined."""
        self._sender.joined(node)

    @property
    def failures(self) -> int:
        return self._sender.failures

    def shipped_bytes(self) -> int:
        """Return the total size of the newest checkpoint and its segments."""
        return sum(made.size for made in self._folder.files.values())

    def complete(self) -> int:
        """Return how many datanodes have the newest checkpoint and all its segments."""
        return len(self._sender.complete(self._nodes()))

    def about(self) -> Header:
        """Return the template header for a checkpoint made now."""
        return self._header("checkpoint", self._wall_ns())

    async def run_once(self) -> None:
        """Ship the new commits. Does nothing while no datanode is reachable."""
        async with self._round:
            await self._ship()

    async def _ship(self) -> None:
        nodes = self._nodes()
        if self._cluster.state is not State.OPEN or not nodes:
            return
        await self._take()
        if self._checkpointing is None and self._is_due() and self._monotonic() >= self._not_before_s:
            self._checkpointing = asyncio.create_task(self._make(), name="checkpoint")
            await asyncio.wait({self._checkpointing}, timeout=_WAIT_S)
        if self._checkpointing is not None and self._checkpointing.done():
            made, self._checkpointing = self._checkpointing, None
            await made
        await self._deliver(nodes, _WAIT_S)

    async def close(self) -> None:
        """Ship the remaining commits within a bounded time, and stop all tasks."""
        try:
            async with asyncio.timeout(_LAST_S):
                nodes = self._nodes() if self._cluster.state is State.OPEN else []
                if nodes:
                    await self._take()
                    if self._has_gap():
                        await self._end_gap()
                await self._cancel_checkpoint()
                if nodes:
                    await self._deliver(nodes, _LAST_S, last=True)
        except Unavailable as error:
            log.info(event("the next leader will archive the last changes", reason=error))
        except (TimeoutError, OSError) as error:
            log.warning(event("the last changes were not archived", reason=str(error) or "timed out"))
        await self._sender.close()

    def _has_gap(self) -> bool:
        """Return whether the shipped segments cannot reach the last commit without a new checkpoint."""
        if self._folder.damaged:
            return True
        if self._chain is None:
            return self._cluster.begins_epoch or not self._is_continued
        return self._chain.reach[1] < self._reached

    async def _end_gap(self) -> None:
        """Start a checkpoint to close a gap in the archive at shutdown, and wait a few seconds for it."""
        if self._checkpointing is None:
            self._checkpointing = asyncio.create_task(self._make(), name="checkpoint")
        await asyncio.wait({self._checkpointing}, timeout=_GAP_S)

    async def _cancel_checkpoint(self) -> None:
        if self._checkpointing is not None and not self._checkpointing.done():
            self._checkpointing.cancel()
            log.info(event("checkpoint cancelled", reason="the namenode is stopping"))
            await asyncio.wait({self._checkpointing})

    async def _deliver(self, nodes: Sequence[Datanode], timeout_s: float, *, last: bool = False) -> None:
        await self._sender.deliver(nodes, self._chain, timeout_s, last=last)
        try:
            await asyncio.to_thread(self._cursor.save, *self._copied)
        except OSError as error:
            log.warning(event("cannot record how far the log is archived", reason=error))
        self._cursor.advance(*self._copied)

    def _nodes(self) -> list[Datanode]:
        return self._registry.readable(self._monotonic())

    def _is_due(self) -> bool:
        """Return whether a new checkpoint is needed."""
        chain, files = self._chain, self._folder.files
        if chain is None or self._has_gap():
            return True
        allowed = max(_SEGMENT_BYTES_MIN, files[chain.checkpoint].size // 2)
        return len(chain.journals) >= _SEGMENTS_MAX or sum(files[name].size for name in chain.journals) > allowed

    async def _take(self) -> None:
        """Write the commits since the last call to a segment. Cancelling does not interrupt the write."""
        if self._writing is not None:
            await asyncio.wait({self._writing})
        self._writing = asyncio.create_task(self._write(), name="journal")
        await asyncio.shield(self._writing)

    async def _write(self) -> None:
        self._time_ns, after = self._wall_ns(), self._reached
        records, self._reached = self._cursor.read(after)
        if len(records) < self._reached - after:
            self._is_continued = False
        if not records:
            return
        header = replace(
            self._header("journal", self._time_ns, records[0].head.number, self._reached),
            head=records[-1].head,
            runs=tuple(run for run in self._engine.history.runs if run.first <= self._reached)[-RUNS_KEPT:],
            before=records[0].before,
        )
        try:
            made = await asyncio.to_thread(lambda: self._folder.write_journal(header, _without_moved_data(records)))
        except OSError as error:
            log.warning(event("cannot write an archive segment", reason=error, action="making a checkpoint"))
            return
        self._folder.enter(made)
        self._extend()

    def _header(self, kind: str, time_ns: int, first: int = 0, last: int = 0) -> Header:
        nodes = tuple(node.id for node in self._registry.all() if not node.drained and not node.dead)
        return Header(kind, self._cluster.id, self._cluster.epoch, first, last, time_ns, FORMAT_VERSION, nodes)

    async def _make(self) -> None:
        """Write a checkpoint and begin a new chain with it."""
        started = self._monotonic()
        try:
            about = self.about()
            made = await self._folder.write_checkpoint(lambda path: self._write_checkpoint(about, path))
        except (CheckFailed, OSError, Unavailable) as error:
            self._not_before_s = self._monotonic() + _AGAIN_S
            log.warning(event("no checkpoint could be written", reason=error, next_attempt_s=_AGAIN_S))
        else:
            self._folder.enter(made)
            self._extend()
            seconds = round(self._monotonic() - started, 1)
            log.info(event("checkpoint written", name=made.name, bytes=made.size, seconds=seconds))

    def _extend(self) -> None:
        """Choose the best chain of a checkpoint and segments among the staged files, and delete those it supersedes."""
        chain = best_chain(list(self._folder.files))
        if chain is not None:
            self._chain = chain
            self._folder.keep_only({*chain.files, *(n for n in self._folder.files if n.last > chain.reach[1])})

    def _count(self, chain: Chain) -> None:
        self._copied = max(self._copied, chain.reach)
        self._cluster.copied = self._copied[1]
        if chain.reach[1] >= self._reached:
            self._cluster.copied_until_ns = self._time_ns


def _without_moved_data(records: Sequence[Record]) -> list[Commit]:
    """Decode log records, omitting the data of small writes that a later record has moved to datanodes.

    This is safe because an archived segment is applied as a whole. Most small writes stay in the metadata for only a
    second.
    """
    commits = [decode_commit(record) for record in records]
    gone = {key for _, changes in commits for key, value in changes if value is None and key[:1] == keys.DEFERRED}
    if not gone:
        return commits
    return [
        (number, [(key, value) for key, value in changes if value is None or key not in gone])
        for number, changes in commits
    ]
