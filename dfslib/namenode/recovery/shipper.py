"""Keeps copies of the metadata on every datanode: a checkpoint from time to time, journals every few seconds.

A checkpoint is made by a process that checks all of the store as it writes (verification/): what was damaged on the
disk is never brought to the datanodes. Journals are what was committed, from memory. They go on while a checkpoint is
written, and before the first one is: they join on to what an earlier process has shipped, if nothing was committed in
between that it did not ship.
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
from dfslib.namenode.cluster import Cluster, State
from dfslib.namenode.log.port import Record
from dfslib.namenode.membership.registry import Datanode, Registry
from dfslib.namenode.metadata.engine import MetadataEngine
from dfslib.namenode.namespace import keys
from dfslib.namenode.recovery.archive_cursor import ArchiveCursor
from dfslib.namenode.recovery.chains import Chain, best_chain
from dfslib.namenode.recovery.folder import Folder
from dfslib.namenode.recovery.sender import Sender
from dfslib.namenode.recovery.stretches import decode_commit
from dfslib.namenode.store.checker import CheckFailed
from dfslib.namenode.store.checkpoint_format import RUNS_KEPT, Commit, Header
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import PeerSession
from dfslib.version import FORMAT_VERSION

log = logging.getLogger("dfs.checkpoint")

_JOURNALS_MAX: Final = 1000
_JOURNAL_BYTES_MIN: Final = 16 << 20
"""Journals may grow to half of the checkpoint, and to this at least, before the next checkpoint is due."""
_PATIENCE_S: Final = 2.0
"""A round waits so long for a checkpoint and for datanodes; what takes longer goes on beside the next rounds."""
_LAST_S: Final = 10.0
_GAP_S: Final = 5.0
"""Of the last seconds, for a checkpoint without which journals lead nowhere."""
_AGAIN_S: Final = 30.0
"""After a checkpoint that could not be written: each attempt is a process of its own."""

WriteCheckpoint = Callable[[Header, Path], Awaitable[Header]]
"""Writes a checkpoint of the last commit to a path, durably, about which a header tells; its own header. Raises
CheckFailed where the store is not right, or that could not be found out; OSError."""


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
        """`folder` is the shipper's own."""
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
        """The last commit that was taken from the journal: a chain that ends before it has a gap."""
        self._is_continued = False
        """Whether the segments that this process ships continue those of the previous one."""
        self._copied = (0, 0)
        """The epoch and the number of the last commit that a datanode has, with all before it."""
        self._time_ns = 0
        """When that was."""
        self._round = asyncio.Lock()
        self._making: asyncio.Task[None] | None = None
        self._writing: asyncio.Task[None] | None = None
        self._not_before_s = monotonic()
        """A checkpoint is not tried again before."""

    def begin(self) -> None:
        """Delete what an earlier process has left; of that the metadata may have been restored before. Raises
        OSError."""
        self._folder.begin()

    def opened(self) -> None:
        """Call this after `ArchiveCursor.opened`."""
        cursor = self._cursor
        self._reached = cursor.position if cursor.is_continued else cursor.opened_at
        self._is_continued = cursor.is_continued

    def joined(self, node: NodeId) -> None:
        """What it has is not known any more."""
        self._sender.joined(node)

    @property
    def failures(self) -> int:
        return self._sender.failures

    def shipped_bytes(self) -> int:
        """The size of the present chain."""
        return sum(made.size for made in self._folder.files.values())

    def complete(self) -> int:
        """How many datanodes have the present chain."""
        return len(self._sender.complete(self._nodes()))

    def about(self) -> Header:
        """What is said of a checkpoint that is made now."""
        return self._header("checkpoint", self._wall_ns())

    async def run_once(self) -> None:
        """Ship what there is. Does nothing while no datanode is there to take it."""
        async with self._round:
            await self._ship()

    async def _ship(self) -> None:
        nodes = self._nodes()
        if self._cluster.state is not State.OPEN or not nodes:
            return
        await self._take()
        if self._making is None and self._is_due() and self._monotonic() >= self._not_before_s:
            self._making = asyncio.create_task(self._make(), name="checkpoint")
            await asyncio.wait({self._making}, timeout=_PATIENCE_S)
        if self._making is not None and self._making.done():
            made, self._making = self._making, None
            await made
        await self._deliver(nodes, _PATIENCE_S)

    async def close(self) -> None:
        """Ship what was changed since the last round, within a bounded time, and end all that runs."""
        try:
            async with asyncio.timeout(_LAST_S):
                nodes = self._nodes() if self._cluster.state is State.OPEN else []
                if nodes:
                    await self._take()
                    if self._has_gap():
                        await self._end_gap()
                await self._give_up_making()
                if nodes:
                    await self._deliver(nodes, _LAST_S, last=True)
        except Unavailable as error:
            log.info(event("the last changes are for another namenode to copy", reason=error))
        except (TimeoutError, OSError) as error:
            log.warning(event("the last changes are not copied", reason=str(error) or "it takes too long"))
        await self._sender.close()

    def _has_gap(self) -> bool:
        """Whether what is committed is not to be reached by the journals that datanodes are brought."""
        if self._folder.damaged:
            return True
        if self._chain is None:
            return self._cluster.begins_epoch or not self._is_continued
        return self._chain.reach[1] < self._reached

    async def _end_gap(self) -> None:
        """With a checkpoint, if that does not take too long."""
        if self._making is None:
            self._making = asyncio.create_task(self._make(), name="checkpoint")
        await asyncio.wait({self._making}, timeout=_GAP_S)

    async def _give_up_making(self) -> None:
        """Of a checkpoint."""
        if self._making is not None and not self._making.done():
            self._making.cancel()
            log.info(event("checkpoint given up", reason="the namenode stops"))
            await asyncio.wait({self._making})

    async def _deliver(self, nodes: Sequence[Datanode], patience_s: float, *, last: bool = False) -> None:
        await self._sender.deliver(nodes, self._chain, patience_s, last=last)
        try:
            await asyncio.to_thread(self._cursor.save, *self._copied)
        except OSError as error:
            log.warning(event("cannot record how far the log is archived", reason=error))
        self._cursor.advance(*self._copied)

    def _nodes(self) -> list[Datanode]:
        return self._registry.readable(self._monotonic())

    def _is_due(self) -> bool:
        """Whether a whole checkpoint is to be made."""
        chain, files = self._chain, self._folder.files
        if chain is None or self._has_gap():
            return True
        allowed = max(_JOURNAL_BYTES_MIN, files[chain.checkpoint].size // 2)
        return len(chain.journals) >= _JOURNALS_MAX or sum(files[name].size for name in chain.journals) > allowed

    async def _take(self) -> None:
        """Make what was committed since the last time a file. It is made to its end, even if this is cancelled."""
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
            log.warning(event("changes could not be written", reason=error, action="making a whole checkpoint"))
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
        """The chain is the best of the folder's files; those that it does not need are given up."""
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
    """Decode records, leaving out the small writes that a later one of them has moved to datanodes.

    An archived segment is applied as a whole, and most small writes stay in the metadata for only a second.
    """
    commits = [decode_commit(record) for record in records]
    gone = {key for _, changes in commits for key, value in changes if value is None and key[:1] == keys.DEFERRED}
    if not gone:
        return commits
    return [
        (number, [(key, value) for key, value in changes if value is None or key not in gone])
        for number, changes in commits
    ]
