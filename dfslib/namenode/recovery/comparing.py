"""Where the newest commit that a datanode was ever brought stands towards this store's history.

A datanode tells the commit when it joins. Where it does not know, or the commit seems to be of another past, its newest
copy and its log tell: they name the runs before theirs.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import DfsError, Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster import Cluster, State
from dfslib.namenode.log.tail import LogTail
from dfslib.namenode.metadata.engine import MetadataEngine
from dfslib.namenode.metadata.history import Kinship, place_of, place_of_history, place_of_unknown, was_dropped
from dfslib.namenode.recovery.branches import described, described_commit
from dfslib.namenode.recovery.fetching import newest_header
from dfslib.namenode.recovery.opening import Joiner
from dfslib.namenode.recovery.quorum import Heard
from dfslib.namenode.recovery.standby_files import Logged, fetch_commit, look_at_log
from dfslib.namenode.store.checkpoint_format import FileName, Header, parse_name
from dfslib.runtime.logs import event
from dfslib.transfer.metadata_files import list_files
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.positions import Position, parse_position

log = logging.getLogger("dfs.checkpoint")

_ASK_S: Final = 120.0
"""A disk that has just been started reads a thousand files for a list."""
_PATIENCE_S: Final = 5.0
"""A datanode waits 10 s for the answer to its join; what takes longer is there when it comes again."""
_ASKED_MAX: Final = 100
"""Datanodes that are asked at a time."""
Newest = Header | FileName | None
"""The header of a datanode's newest copy, or its name alone where that cannot be read; None where it has none."""


class _Held(NamedTuple):
    """What a datanode has."""

    newest: Newest
    logged: Logged


class _Asked(NamedTuple):
    """Lasts over several joins, where a datanode takes long to answer."""

    joiner: Joiner
    task: asyncio.Task[_Held | DfsError]


class Comparing:
    def __init__(
        self, session: PeerSession, engine: MetadataEngine, tail: LogTail, cluster: Cluster, folder: Path
    ) -> None:
        """`folder` takes downloads."""
        self._folder = folder
        self._session = session
        self._engine = engine
        self._tail = tail
        self._cluster = cluster
        self._asked: dict[NodeId, _Asked] = {}

    async def compare(self, joiner: Joiner, *, is_trusted: bool) -> Heard:
        """Raises InvalidArgument for a position that is none, Unavailable where the datanode has to be asked and does
        not answer in time: it is to come again."""
        told = parse_position(joiner.position) if joiner.position else None
        brought = f"was brought commit {told.number} of epoch {told.epoch} by run {told.run.hex()}" if told else ""
        may_adopt = told is not None and is_trusted and self._is_next(told)
        if told is not None and not may_adopt and (place := self.place(told)) is not Kinship.APART:
            return self._heard(joiner, place, brought)
        newest, logged = await self._held(joiner)
        if told is not None and not _is_archived(told, newest):
            if may_adopt:
                await self._adopt(joiner, told)
            if self.place(told) is Kinship.PAST:
                return Heard(Kinship.PAST, "")
            if self.was_dropped(told):
                log.info(event("ignoring an unacknowledged commit on a datanode", node=joiner.node, commit=told.number))
                return Heard(Kinship.PAST, "")
        if logged.header is not None and self._place_of_copy(logged.header) is Kinship.LATER:
            return self._heard(joiner, Kinship.LATER, f"has {described(logged.header)} in its log")
        if logged.position is not None and self.place(logged.position) is Kinship.LATER:
            return self._heard(joiner, Kinship.LATER, f"has commit {logged.position.number} in its log")
        if isinstance(newest, Header) and (position := newest.position) is not None and (told or position) <= position:
            return self._heard(joiner, self._place_of_copy(newest), f"has {described(newest)}")
        if told is not None:
            return self._heard(joiner, self.place(told), brought)
        if newest is not None:
            place = self._place_by_number(newest)
            return self._heard(joiner, place, f"has commit {newest.last} of epoch {newest.epoch}")
        return Heard(Kinship.PAST, "")

    def _is_next(self, position: Position) -> bool:
        """Return whether this may be the commit that was in flight when the namenode lost power."""
        head = self._engine.history.head
        is_next = (position.epoch, position.run, position.number) == (self._cluster.epoch, head.run, head.number + 1)
        return is_next and self._cluster.state is State.WAITING and not self._engine.is_shared

    async def _adopt(self, joiner: Joiner, position: Position) -> None:
        """Fetch that commit and append it, if the datanode still has it. Raises Unavailable."""
        try:
            async with asyncio.timeout(_ASK_S):
                commit = await fetch_commit(self._session, joiner.url, position, self._folder)
            if commit is not None and self._is_next(position):
                await self._engine.adopt(commit[0], dict(commit[1]))
                log.info(event("recovered the last commit from the standby", node=joiner.node, commit=commit[0]))
        except (DfsError, OSError) as error:
            raise Unavailable(f"cannot recover the last commit from datanode {joiner.node}: {error}") from error

    def was_dropped(self, position: Position) -> bool:
        """See `history.was_dropped`."""
        return position.epoch == self._cluster.epoch and was_dropped(
            position.run, position.number, self._engine.history
        )

    def _heard(self, joiner: Joiner, place: Kinship, what: str) -> Heard:
        if place is Kinship.PAST:
            return Heard(place, "")
        where = "behind the end of" if place is Kinship.LATER else "which is not in the past of"
        here = described_commit(self._cluster.epoch, self._engine.history.head)
        return Heard(place, f"datanode {joiner.node[:8]} at {joiner.url} {what}, {where} the metadata here, {here}")

    def place(self, position: Position) -> Kinship:
        """Of a commit of which no more is known than a datanode remembers."""
        if position.epoch != self._cluster.epoch:
            return Kinship.LATER if position.epoch > self._cluster.epoch else Kinship.PAST
        if self._is_syncing(position):  # checked first: the history has it by the time the sync ends
            return Kinship.PAST
        return place_of(position.run, position.number, position.chain, self._engine.history)

    def _is_syncing(self, position: Position) -> bool:
        """Return whether this process has sent this commit to the standby and is still making it durable."""
        if position.number <= (committed := self._tail.committed):
            return False
        with closing(self._tail.cursor(committed, is_early=True)) as cursor:
            return any(record.head.chain == position.chain for record in cursor.read_available(committed))

    async def close(self) -> None:
        tasks = [asked.task for asked in self._asked.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _place_of_copy(self, header: Header) -> Kinship:
        if header.epoch != self._cluster.epoch or header.history is None:
            return Kinship.LATER if header.epoch > self._cluster.epoch else Kinship.PAST
        return place_of_history(header.history, self._engine.history)

    def _place_by_number(self, newest: Header | FileName) -> Kinship:
        """Of a copy that a release made which keeps no lineage, or of which no more than the name can be read."""
        history = self._engine.history
        if newest.epoch == self._cluster.epoch and isinstance(newest, Header):
            return place_of_unknown(newest.last, history)
        ours = (self._cluster.epoch, history.head.number)
        return Kinship.LATER if (newest.epoch, newest.last) > ours else Kinship.PAST

    async def _held(self, joiner: Joiner) -> _Held:
        """Raises Unavailable."""
        asked = self._asked.get(joiner.node)
        if asked is None or asked.joiner != joiner:
            if asked is not None:
                asked.task.cancel()
            asked = self._asked[joiner.node] = self._begin_to_ask(joiner)
        done, _ = await asyncio.wait({asked.task}, timeout=_PATIENCE_S)
        if not done or asked.task.cancelled():
            raise Unavailable(f"the copies of the metadata on datanode {joiner.node} are being looked at")
        if self._asked.get(joiner.node) is asked:
            del self._asked[joiner.node]
        found = asked.task.result()
        if isinstance(found, DfsError):
            raise Unavailable(f"datanode {joiner.node} does not tell what metadata it has: {found}") from found
        return found

    def _begin_to_ask(self, joiner: Joiner) -> _Asked:
        if len(self._asked) >= _ASKED_MAX:  # those that are done never came again
            self._asked = {node: asked for node, asked in self._asked.items() if not asked.task.done()}
        if len(self._asked) >= _ASKED_MAX:
            raise Unavailable("the copies of the metadata on many datanodes are being looked at")
        return _Asked(joiner, asyncio.create_task(self._ask(joiner.url), name=f"newest copy of {joiner.url}"))

    async def _ask(self, url: str) -> _Held | DfsError:
        try:
            async with asyncio.timeout(_ASK_S):
                return _Held(await self._newest(url), await look_at_log(self._session, url))
        except TimeoutError:
            return Unavailable("it takes too long")
        except DfsError as error:
            return error

    async def _newest(self, url: str) -> Newest:
        names = [name for file in await list_files(self._session, url) if (name := parse_name(file.name))]
        if not names:
            return None
        newest = max(names, key=lambda name: (name.epoch, name.last, name.first))
        try:
            return await newest_header(self._session, url, names) or newest
        except Unavailable as error:  # it reads and checks all of a file before it sends any of it
            log.warning(event("copies cannot be looked at", url=url, reason=error))
            return newest


def _is_archived(position: Position, newest: Newest) -> bool:
    """Return whether a datanode's archive reaches a commit. If so, that commit was durable on its namenode."""
    return newest is not None and (newest.epoch, newest.last) >= (position.epoch, position.number)
