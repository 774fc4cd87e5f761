"""Looks up objects. Lookups that begin while others are in flight share a frame, which halves their cost."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from dfslib.errors import NotFound, Unavailable
from dfslib.gateway.namenode import Namenode
from dfslib.runtime.tasks import Tasks
from dfslib.wire.objects import FINDS_MAX, Caller, Find, FindMany, Found, FoundMany

_Waiting = tuple[Find, asyncio.Future[Found | Exception | None]]
"""A call and its outcome, which is None if it must be made alone."""


class Lookups:
    def __init__(self, namenode: Namenode, tasks: Tasks) -> None:
        self._namenode = namenode
        self._tasks = tasks
        self._running = 0
        self._waiting: dict[Caller, list[_Waiting]] = {}

    async def find(self, caller: Caller, call: Find) -> Found:
        """Make a `Find` call. It is sent after this method was called, so it sees every earlier change."""
        self._running += 1
        try:
            outcome = await self._join(caller, call) if self._running > 1 else None
            if isinstance(outcome, Exception):
                raise outcome
            return await self._namenode.call(caller, call, Found) if outcome is None else outcome
        finally:
            self._running -= 1

    def _join(self, caller: Caller, call: Find) -> asyncio.Future[Found | Exception | None]:
        outcome: asyncio.Future[Found | Exception | None] = asyncio.get_running_loop().create_future()
        if (batch := self._waiting.get(caller)) is None or len(batch) == FINDS_MAX:
            batch = self._waiting[caller] = []
            self._tasks.spawn(self._send(caller, batch), "lookups")
        batch.append((call, outcome))
        return outcome

    async def _send(self, caller: Caller, batch: list[_Waiting]) -> None:
        if self._waiting.get(caller) is batch:
            del self._waiting[caller]
        outcomes: list[Found | Exception] = []
        try:
            many = await self._namenode.call(caller, FindMany([call for call, _ in batch]), FoundMany)
            outcomes = [found or NotFound("the key does not exist") for found in many.found]
        except Unavailable as error:
            outcomes = [error.again() for _ in batch]
        finally:
            for index, (_, outcome) in enumerate(batch):
                with suppress(asyncio.InvalidStateError):  # its client has disconnected
                    outcome.set_result(outcomes[index] if index < len(outcomes) else None)
