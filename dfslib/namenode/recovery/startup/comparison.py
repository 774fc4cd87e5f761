"""Compares the newest commit that a datanode has received with the store's history.

A datanode reports that commit when it joins. If it does not know it, or the commit seems to have diverged, the headers
of its archive and its standby log are read, because they list the earlier timelines.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import DfsError, Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restore.fetching import newest_header
from dfslib.namenode.recovery.standby_files import Logged, fetch_commit, look_at_log
from dfslib.namenode.recovery.startup.decision import Report
from dfslib.namenode.replication.archive.branches import described, described_commit
from dfslib.namenode.replication.log.tail import LogTail
from dfslib.namenode.store.checkpoint_format import FileName, Header, parse_name
from dfslib.runtime.logs import event
from dfslib.transfer.metadata_files import list_files
from dfslib.transfer.peer_session import PeerSession
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.tree.transactions.history import Relation, relate, relate_history, relate_unknown, was_dropped
from dfslib.wire.positions import Position, parse_position

log = logging.getLogger("dfs.checkpoint")

_INSPECT_S: Final = 120.0
"""A cold disk may have to read a thousand files to list them."""
_ANSWER_S: Final = 5.0
"""A datanode's join times out after 10 s. A slower inspection continues, and its next join gets the result."""
_INSPECTIONS_MAX: Final = 100
"""How many datanodes are inspected concurrently."""
Newest = Header | FileName | None
"""The header of a datanode's newest archive file, or its name if the header is unreadable, or None."""


class _Contents(NamedTuple):
    newest: Newest
    logged: Logged


class _Inspection(NamedTuple):
    """A task that reads a datanode's archive and standby log headers. It may span several attempts to join."""

    joiner: Joiner
    task: asyncio.Task[_Contents | DfsError]


class Comparison:
    def __init__(
        self, session: PeerSession, engine: MetadataEngine, tail: LogTail, cluster: Cluster, folder: Path
    ) -> None:
        """Compare joining datanodes with the history of `engine`. `folder` is used for temporary downloads."""
        self._folder = folder
        self._session = session
        self._engine = engine
        self._tail = tail
        self._cluster = cluster
        self._inspections: dict[NodeId, _Inspection] = {}
        self._unrecovered: Position | None = None
        """The next commit, if it could not be adopted."""

    def has_next(self, joiner: Joiner) -> bool:
        """Return whether `compare` will try to adopt a commit of this datanode. Raises InvalidArgument."""
        return bool(joiner.position) and self._may_adopt(parse_position(joiner.position))

    async def compare(self, joiner: Joiner, *, is_unverified: bool) -> Report:
        """Report whether a joining datanode is behind the store, ahead of it, or has diverged from it.

        At start-up, if a verified datanode is exactly one commit ahead, that commit is fetched and applied. Raises
        InvalidArgument for a malformed position, and Unavailable if the datanode does not answer in time.
        """
        if joiner.epoch > self._cluster.epoch:
            epochs = f"has seen epoch {joiner.epoch}, but this metadata is at epoch {self._cluster.epoch}"
            detail = (
                f"datanode {joiner.node[:8]} at {joiner.url} {epochs}: the metadata was restored on another namenode"
            )
            report = Report(Relation.LATER, detail)
        else:
            report = await self._compare(joiner, is_trusted=not is_unverified)
        if not is_unverified:
            return report
        source = f"reported by {joiner.node}, which is not a verified datanode: see docs/security.md"
        return Report(report.place, f"{report.detail} ({source})", is_unverified=True)

    def agrees(self, position: str) -> bool:
        """Return whether the commit position in a datanode's heartbeat is consistent with the store's history.

        It is if it is empty, part of that history, or an unacknowledged commit that was dropped in a crash.
        """
        if not position:
            return True
        parsed = parse_position(position)
        return self.place(parsed) is Relation.PAST or self._was_dropped(parsed)

    async def _compare(self, joiner: Joiner, *, is_trusted: bool) -> Report:
        reported = parse_position(joiner.position) if joiner.position else None
        received = ""
        if reported is not None:
            received = f"received commit {reported.number} of epoch {reported.epoch} in timeline {reported.run.hex()}"
        may_adopt = reported is not None and is_trusted and self._may_adopt(reported)
        if reported is not None and not may_adopt and (place := self.place(reported)) is not Relation.DIVERGED:
            return self._report(joiner, place, received)
        newest, logged = await self._contents(joiner)
        if reported is not None and not _is_archived(reported, newest):
            if may_adopt:
                await self._adopt(joiner, reported)
            if self.place(reported) is Relation.PAST:
                return Report(Relation.PAST, "")
            if self._was_dropped(reported):
                message = "ignoring a commit that was in flight at a crash, and reached only this datanode"
                log.warning(event(message, node=joiner.node, commit=reported.number))
                return Report(Relation.PAST, "")
        if logged.header is not None and self._place_of_copy(logged.header) is Relation.LATER:
            return self._report(joiner, Relation.LATER, f"has {described(logged.header)} in its log")
        if logged.position is not None and self.place(logged.position) is Relation.LATER:
            return self._report(joiner, Relation.LATER, f"has commit {logged.position.number} in its log")
        if (
            isinstance(newest, Header)
            and (position := newest.position) is not None
            and (reported or position) <= position
        ):
            return self._report(joiner, self._place_of_copy(newest), f"has {described(newest)}")
        if reported is not None:
            return self._report(joiner, self.place(reported), received)
        if newest is not None:
            place = self._place_by_number(newest)
            return self._report(joiner, place, f"has commit {newest.last} of epoch {newest.epoch}")
        return Report(Relation.PAST, "")

    def _is_next(self, position: Position) -> bool:
        """Return whether `position` may be the commit that was in flight when the namenode lost power."""
        head = self._engine.history.head
        return (position.epoch, position.run, position.number) == (self._cluster.epoch, head.run, head.number + 1)

    def _may_adopt(self, position: Position) -> bool:
        return self._is_next(position) and self._cluster.state is State.WAITING and not self._engine.is_shared

    async def _adopt(self, joiner: Joiner, position: Position) -> None:
        """Fetch the commit at `position` from a datanode, if it still has it, and apply it. Raises Unavailable."""
        try:
            async with asyncio.timeout(_INSPECT_S):
                commit = await fetch_commit(self._session, joiner.url, position, self._folder)
            if commit is not None and self._may_adopt(position):
                await self._engine.adopt(commit[0], dict(commit[1]))
                log.info(event("recovered the last commit from the standby", node=joiner.node, commit=commit[0]))
        except (DfsError, OSError) as error:
            if position != self._unrecovered:
                log.warning(event("cannot recover the last commit from the standby", node=joiner.node, reason=error))
            self._unrecovered = position
            raise Unavailable(f"cannot recover the last commit from datanode {joiner.node}: {error}") from error

    def _was_dropped(self, position: Position) -> bool:
        """Return whether `position` is an unacknowledged commit that the namenode lost in a crash and then replaced."""
        return position.epoch == self._cluster.epoch and was_dropped(
            position.run, position.number, self._engine.history
        )

    def _report(self, joiner: Joiner, place: Relation, what: str) -> Report:
        if place is Relation.PAST:
            return Report(place, "")
        where = "which is ahead of" if place is Relation.LATER else "which has diverged from"
        here = described_commit(self._cluster.epoch, self._engine.history.head)
        return Report(place, f"datanode {joiner.node[:8]} at {joiner.url} {what}, {where} the metadata here, {here}")

    def place(self, position: Position) -> Relation:
        """Return whether the commit at `position` is in the store's history, ahead of it, or has diverged."""
        if position.epoch != self._cluster.epoch:
            return Relation.LATER if position.epoch > self._cluster.epoch else Relation.PAST
        if position == self._unrecovered and self._cluster.state is State.OPEN and self._is_next(position):
            return Relation.PAST  # dropped, although a full disk has kept any other commit from taking its number
        if self._is_syncing(position):  # checked first: the history has it by the time the sync ends
            return Relation.PAST
        return relate(position.run, position.number, position.chain, self._engine.history)

    def _is_syncing(self, position: Position) -> bool:
        """Return whether this process has sent this commit to the standby and is still making it durable."""
        if position.number <= (committed := self._tail.committed):
            return False
        with closing(self._tail.cursor(committed, is_early=True)) as cursor:
            return any(record.head.chain == position.chain for record in cursor.read_available(committed))

    async def close(self) -> None:
        tasks = [inspection.task for inspection in self._inspections.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _place_of_copy(self, header: Header) -> Relation:
        if header.epoch != self._cluster.epoch or header.history is None:
            return Relation.LATER if header.epoch > self._cluster.epoch else Relation.PAST
        return relate_history(header.history, self._engine.history)

    def _place_by_number(self, newest: Header | FileName) -> Relation:
        """Relate an archive file to the store's history by its epoch and commit number alone.

        This is for files from a release without a hash chain, and those whose header is unreadable.
        """
        history = self._engine.history
        if newest.epoch == self._cluster.epoch and isinstance(newest, Header):
            return relate_unknown(newest.last, history)
        ours = (self._cluster.epoch, history.head.number)
        return Relation.LATER if (newest.epoch, newest.last) > ours else Relation.PAST

    async def _contents(self, joiner: Joiner) -> _Contents:
        """Return the newest headers of a datanode's archive and standby log.

        Raises Unavailable if reading them fails or is still in progress after a few seconds.
        """
        inspection = self._inspections.get(joiner.node)
        if inspection is None or inspection.joiner != joiner:
            if inspection is not None:
                inspection.task.cancel()
            inspection = self._inspections[joiner.node] = self._start_inspection(joiner)
        done, _ = await asyncio.wait({inspection.task}, timeout=_ANSWER_S)
        if not done or inspection.task.cancelled():
            raise Unavailable(f"the metadata archive on datanode {joiner.node} is being inspected")
        if self._inspections.get(joiner.node) is inspection:
            del self._inspections[joiner.node]
        found = inspection.task.result()
        if isinstance(found, DfsError):
            raise Unavailable(f"cannot inspect the metadata archive on datanode {joiner.node}: {found}") from found
        return found

    def _start_inspection(self, joiner: Joiner) -> _Inspection:
        if len(self._inspections) >= _INSPECTIONS_MAX:  # drop the results that no datanode came back for
            self._inspections = {
                node: inspection for node, inspection in self._inspections.items() if not inspection.task.done()
            }
        if len(self._inspections) >= _INSPECTIONS_MAX:
            raise Unavailable("too many datanodes are being inspected: try again")
        return _Inspection(joiner, asyncio.create_task(self._inspect(joiner.url), name=f"inspect {joiner.url}"))

    async def _inspect(self, url: str) -> _Contents | DfsError:
        try:
            async with asyncio.timeout(_INSPECT_S):
                return _Contents(await self._newest(url), await look_at_log(self._session, url))
        except TimeoutError:
            return Unavailable("timed out")
        except DfsError as error:
            return error

    async def _newest(self, url: str) -> Newest:
        names = [name for file in await list_files(self._session, url) if (name := parse_name(file.name))]
        if not names:
            return None
        newest = max(names, key=lambda name: (name.epoch, name.last, name.first))
        try:
            return await newest_header(self._session, url, names) or newest
        except Unavailable as error:  # a datanode checks a whole file before it sends any of it
            log.warning(event("cannot inspect the archive", url=url, reason=error))
            return newest


def _is_archived(position: Position, newest: Newest) -> bool:
    """Return whether a datanode's archive has a commit. If so, that commit was durable on its namenode."""
    if isinstance(newest, Header) and newest.history is not None and newest.epoch == position.epoch:
        return relate(position.run, position.number, position.chain, newest.history) is Relation.PAST
    return newest is not None and (newest.epoch, newest.last) >= (position.epoch, position.number)
