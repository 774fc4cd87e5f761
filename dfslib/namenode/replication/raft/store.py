"""Applies committed Raft entries to the replica, until this member leads and the engine takes over the store."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InputOutput, Unavailable
from dfslib.namenode.replication.log.port import Commit
from dfslib.namenode.replication.log.shared import Replica
from dfslib.namenode.replication.raft.core import Core
from dfslib.namenode.replication.raft.entries import Base
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.group")

_APPLIED_BYTES: Final = 8 << 20
"""The size of one batch."""
_APPLY_DELAY_S: Final = 0.25
"""A follower applies commits this much later, many in one LMDB transaction. Nobody reads them there, and each flush
competes with the log for the disk."""


class Store:
    def __init__(self, core: Core, replica: Replica) -> None:
        self._core = core
        self._replica = replica
        self._turn = asyncio.Lock()
        self.applied = 0
        """The replica has the log up to this index. `_turn` guards it."""
        self._has_news = asyncio.Event()
        self._later: asyncio.TimerHandle | None = None
        self.is_given = asyncio.Event()
        """Set once the store belongs to the engine."""
        self.obstacle = ""
        """Why this member has not taken the store although it was elected. It never will."""
        self.durable = 0
        """The last commit that is durable in the engine's store."""

    def look(self) -> None:
        """Compare the store with the log at start. Raises InputOutput if it lacks commits that no other member has."""
        entries = self._core.log
        # A group founded on a single namenode's store has earlier commits that the base does not record.
        first = next((one.number for one in entries.commits_after(0)), 0)
        if self._replica.number < max(entries.base.number, first - 1):
            # A damaged log may end before the others were added.
            if entries.voters == [self._core.own] and not self._core.state.is_damaged:
                raise InputOutput(
                    "the metadata is older than the log of its group, and there is no other member to copy it from"
                )
            self._core.lacks_store = True
        if self._core.state.is_damaged and not entries.members:  # the log has lost its beginning
            self._core.lacks_store = True
        self.applied = entries.base.index

    def notice(self) -> None:
        """Schedule the application of newly committed entries. Call this after each step of the Raft core."""
        if self._core.leading is not None:
            self._has_news.set()
        elif self._core.settled > self.applied and self._later is None:
            self._later = asyncio.get_running_loop().call_later(_APPLY_DELAY_S, self._notice_later)

    def _notice_later(self) -> None:
        self._later = None
        self._has_news.set()

    async def keep(self) -> None:
        """Apply committed entries to the replica until this member becomes the leader. Raises InputOutput."""
        while not self.is_given.is_set():
            await self._has_news.wait()
            self._has_news.clear()
            async with self._turn:
                await self._apply()

    async def _apply(self) -> None:
        core = self._core
        while not core.lacks_store and (entries := core.log.after(self.applied, _APPLIED_BYTES, core.settled)):
            here = self._replica.number
            commits = [Commit(one.number, one.data) for one in entries if one.number > here]
            if commits:
                await self._replica.apply(commits)
            self.applied = entries[-1].index
        if core.leading is not None and core.leading.has_begun and self.applied >= core.log.committed:
            self.obstacle = self.obstacle or self._replica.obstacle()
            if not self.obstacle:
                self.durable = self._replica.durable
                self.is_given.set()

    async def install(self, path: Path, base: Base, now_s: float) -> None:
        """Install a snapshot. Raises InputOutput or OSError."""
        async with self._turn:
            if self.is_given.is_set():
                return
            if self._replica.number < base.number:
                await self._replica.install(path, base.number)
                log.info(event("snapshot installed", commit=base.number))
            self._core.restored(base, now_s)
            self.applied = max(base.index, self._core.log.base.index)

    async def write_snapshot(self, path: Path) -> Base:
        """Write a snapshot and return its position in the log. Raises DfsError or OSError."""
        number = await self._replica.write_snapshot(path)
        entries = self._core.log
        index = entries.index_of(number, entries.committed)
        if index is None:
            raise Unavailable("the log was trimmed past the snapshot while it was being written")
        return replace(entries.base_at(index), number=number)

    @property
    def kept(self) -> int:
        """The highest log index that is durable in the store, so that the log may be trimmed up to it."""
        if self.is_given.is_set():
            return self._core.log.index_of(self.durable, self._core.settled) or 0
        return self._core.log.index_of(self._replica.durable, self.applied) or 0
