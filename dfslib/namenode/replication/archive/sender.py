"""Sends archive files to the datanodes independently, so that one that hangs delays no other.

Each datanode has one task for segments and one for a checkpoint, so that a large checkpoint does not delay the
segments. A datanode's files are listed when it joins, after each failure, and periodically.
"""

from __future__ import annotations

import asyncio
import io
import logging
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Final

from dfslib.errors import DfsError, InputOutput, NotFound
from dfslib.model import NodeId
from dfslib.namenode.cluster.membership.registry import Datanode
from dfslib.namenode.replication.archive.chains import Chain
from dfslib.namenode.replication.archive.folder import Folder
from dfslib.namenode.replication.archive.retention import to_keep
from dfslib.namenode.store.checkpoint_format import HEADER_BYTES, Damaged, FileName, parse_name, read_header
from dfslib.runtime.logs import event
from dfslib.transfer.metadata_files import delete_file, get_head, list_files, put_file
from dfslib.transfer.peer_session import PeerSession

log = logging.getLogger("dfs.checkpoint")

_DEADLINE_S: Final = 60.0
_LIST_S: Final = 10.0
_SLOWEST_BYTES: Final = 1 << 20
"""In bytes per second. A slower transfer is abandoned until the next round."""
_LIST_EVERY: Final = 12
"""In rounds, normally a minute. A datanode does not report files that were quarantined or deleted."""


class Sender:
    def __init__(
        self,
        session: PeerSession,
        folder: Folder,
        on_complete: Callable[[Chain], None],
        wall_ns: Callable[[], int],
    ) -> None:
        """Send the archive files in `folder` to datanodes.

        `on_complete` is called when a datanode is found to hold the whole chain: the checkpoint and all its segments.
        """
        self._folder = folder
        self._on_complete = on_complete
        self._wall_ns = wall_ns
        self._session = session
        self._chain: Chain | None = None
        self._held: dict[NodeId, set[FileName]] = {}
        """The files that each datanode has. One without an entry is asked for a list."""
        self._joins: Counter[NodeId] = Counter()
        self._rounds: Counter[NodeId] = Counter()
        self._times_ns: dict[FileName, int] = {}
        """The creation times of checkpoints, from their headers."""
        self._running: dict[tuple[NodeId, bool], asyncio.Task[None]] = {}
        self._failing: set[NodeId] = set()
        self.failures = 0

    def joined(self, node: NodeId) -> None:
        """Discard the cached list of a datanode's archive files, because it has just joined."""
        self._joins[node] += 1
        self._held.pop(node, None)

    def complete(self, nodes: Iterable[Datanode]) -> list[Datanode]:
        """Return the datanodes that have the newest checkpoint and all its segments."""
        chain = self._chain
        return [] if chain is None else [n for n in nodes if self._held.get(n.id, set()).issuperset(chain.files)]

    async def deliver(
        self, nodes: Sequence[Datanode], chain: Chain | None, timeout_s: float, *, last: bool = False
    ) -> None:
        """Send every datanode the folder's files, and delete those that the newest `chain` has replaced.

        Waits at most `timeout_s` for the segments, and as long again for a checkpoint. Transfers continue after that,
        and a later call waits for them only if it is the `last`.
        """
        self._chain = chain
        before = set() if last else set(self._running)
        for node in nodes:
            self._start(node, False, self._send_segments(node))
        for is_checkpoint in (False, True):
            tasks = {task for key, task in self._running.items() if key not in before and key[1] == is_checkpoint}
            if tasks:
                await asyncio.wait(tasks, timeout=timeout_s)

    async def close(self) -> None:
        tasks = list(self._running.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start(self, node: Datanode, is_checkpoint: bool, work: Coroutine[Any, Any, None]) -> None:
        """Start a task that sends a checkpoint or segments to a datanode, unless such a task is still running."""
        key = (node.id, is_checkpoint)
        if key in self._running:
            work.close()
            return
        task = asyncio.create_task(self._logging_failure(node, work), name=f"archive to {node.url}")
        self._running[key] = task
        task.add_done_callback(lambda _: self._running.pop(key))

    async def _logging_failure(self, node: Datanode, work: Coroutine[Any, Any, None]) -> None:
        try:
            await work
        except (DfsError, OSError) as error:  # includes TimeoutError
            self.failures += 1
            self._held.pop(node.id, None)
            if node.id not in self._failing:
                self._failing.add(node.id)
                reason = str(error) or "timed out"
                line = event(
                    "cannot update the metadata archive on a datanode", node=node.id, url=node.url, reason=reason
                )
                log.log(logging.INFO if node.leaving else logging.WARNING, line)

    async def _list(self, node: Datanode) -> None:
        joins = None
        while joins != self._joins[node.id]:  # a list from before its latest join may be outdated
            joins = self._joins[node.id]
            async with asyncio.timeout(_LIST_S):
                files = await list_files(self._session, node.url)
        self._held[node.id] = {name for file in files if (name := parse_name(file.name)) is not None}

    async def _forget_lost(self, node: Datanode, held: set[FileName]) -> None:
        asked = set(held)  # a checkpoint may arrive meanwhile
        async with asyncio.timeout(_LIST_S):
            files = await list_files(self._session, node.url)
        held -= asked.difference(parse_name(file.name) for file in files)

    async def _send_segments(self, node: Datanode) -> None:
        """Send the segments, including those written meanwhile, and start sending the checkpoint if it is missing."""
        if node.id not in self._held:
            await self._list(node)
        held = self._held[node.id]
        self._rounds[node.id] += 1
        if self._rounds[node.id] % _LIST_EVERY == 0:
            await self._forget_lost(node, held)
        while True:
            for name in self._segments():
                await self._put(node, name, held)
            if self._chain is not None and self._chain.checkpoint not in held:
                self._start(node, True, self._send_checkpoint(node, self._chain.checkpoint, held))
            else:
                await self._completed(node, held)
            if self._held.get(node.id) is not held or held.issuperset(self._segments()):
                return

    def _segments(self) -> list[FileName]:
        return sorted(name for name in self._folder.files if not name.is_checkpoint)

    async def _send_checkpoint(self, node: Datanode, name: FileName, held: set[FileName]) -> None:
        await self._put(node, name, held)
        await self._completed(node, held)

    async def _put(self, node: Datanode, name: FileName, held: set[FileName]) -> None:
        made = self._folder.files.get(name)
        if name in held or made is None:
            return
        try:
            async with asyncio.timeout(_DEADLINE_S + made.size / _SLOWEST_BYTES):
                await put_file(
                    self._session, node.url, str(name), self._folder.read(made), made.size, made.crc32c, made.position
                )
        except (DfsError, OSError):
            if name in self._folder.files:
                raise
            return  # a newer checkpoint has replaced the file meanwhile
        held.add(name)

    async def _completed(self, node: Datanode, held: set[FileName]) -> None:
        """If a datanode has the newest checkpoint and all its segments, delete its expired archive files."""
        chain = self._chain
        if chain is None or self._held.get(node.id) is not held or not held.issuperset(chain.files):
            return
        if node.id in self._failing:
            self._failing.discard(node.id)
            log.info(event("the metadata archive on a datanode is up to date again", node=node.id, url=node.url))
        self._on_complete(chain)
        await self._find_times(node, held)
        if self._held.get(node.id) is not held or not held.issuperset(chain.files):
            return
        kept = to_keep(held, chain, self._times_ns, self._wall_ns())
        for name in sorted(held - kept - self._folder.files.keys()):
            try:
                async with asyncio.timeout(_DEADLINE_S):
                    await delete_file(self._session, node.url, str(name))
            except NotFound:
                pass  # already deleted
            held.discard(name)
            self._forget_time(name)

    async def _find_times(self, node: Datanode, held: set[FileName]) -> None:
        """Read the times of checkpoints that an earlier process sent. The datanode quarantines unreadable ones."""
        for name in self._without_time(held):
            try:
                async with asyncio.timeout(_DEADLINE_S):
                    head = await get_head(self._session, node.url, str(name), HEADER_BYTES)
                self._note_time(name, read_header(io.BytesIO(head)).time_ns)
            except (NotFound, InputOutput, Damaged) as error:
                log.warning(event("cannot read an archive file", name=name, url=node.url, reason=error))
                held.discard(name)

    def _without_time(self, held: set[FileName]) -> list[FileName]:
        for made in self._folder.files.values():
            self._note_time(made.name, made.time_ns)
        return sorted(name for name in held if name.is_checkpoint and name not in self._times_ns)

    def _note_time(self, name: FileName, time_ns: int) -> None:
        if name.is_checkpoint:
            self._times_ns[name] = time_ns

    def _forget_time(self, name: FileName) -> None:
        if not any(name in others for others in self._held.values()):
            self._times_ns.pop(name, None)
