"""Lets calls that begin while others of their kind are in flight share a frame, which about halves their cost."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import ClassVar, Generic, TypeVar

from dfslib.errors import DfsError, InputOutput, NotFound, Unavailable
from dfslib.gateway.namenode import Namenode
from dfslib.runtime.tasks import Tasks
from dfslib.wire import objects as wire
from dfslib.wire.objects import Caller, Delete, Find, Found, Written

C = TypeVar("C", bound=Find | Delete)
R = TypeVar("R")


class _Batches(Generic[C, R]):
    size_max: ClassVar[int]
    result: type[R]

    def __init__(self, namenode: Namenode, tasks: Tasks) -> None:
        self._namenode = namenode
        self._tasks = tasks
        self._running = 0
        self._waiting: dict[Caller, list[tuple[C, asyncio.Future[R | Exception | None]]]] = {}
        """Each call with its outcome, which is None if it must be made alone."""

    async def call(self, caller: Caller, call: C) -> R:
        """Make a call. It is sent after this method was called, so it sees every earlier change."""
        self._running += 1
        try:
            outcome = await self._join(caller, call) if self._running > 1 else None
            if isinstance(outcome, Exception):
                raise outcome
            return await self._namenode.call(caller, call, self.result) if outcome is None else outcome
        finally:
            self._running -= 1

    async def _call_many(self, caller: Caller, calls: list[C]) -> Sequence[R | Exception]:
        """Return the outcomes of the first calls. The others have had no effect."""
        raise NotImplementedError

    def _join(self, caller: Caller, call: C) -> asyncio.Future[R | Exception | None]:
        outcome: asyncio.Future[R | Exception | None] = asyncio.get_running_loop().create_future()
        if (batch := self._waiting.get(caller)) is None or len(batch) == self.size_max:
            batch = self._waiting[caller] = []
            self._tasks.spawn(self._send(caller, batch), "batch")
        batch.append((call, outcome))
        return outcome

    async def _send(self, caller: Caller, batch: list[tuple[C, asyncio.Future[R | Exception | None]]]) -> None:
        if self._waiting.get(caller) is batch:
            del self._waiting[caller]
        outcomes: Sequence[R | Exception] | None = None
        try:
            outcomes = await self._call_many(caller, [call for call, _ in batch])
        except (Unavailable, InputOutput) as error:  # a change may have been applied, so it is not repeated
            outcomes = [error.again() for _ in batch]
        except DfsError:
            outcomes = []  # each call gets its own error
        finally:
            if outcomes is None:
                outcomes = [Unavailable("the gateway has failed or is stopping") for _ in batch]
            for index, (_, outcome) in enumerate(batch):
                with suppress(asyncio.InvalidStateError):  # its client has disconnected
                    outcome.set_result(outcomes[index] if index < len(outcomes) else None)


class Lookups(_Batches[Find, Found]):
    size_max = wire.FINDS_MAX
    result = Found

    async def _call_many(self, caller: Caller, calls: list[Find]) -> Sequence[Found | Exception]:
        many = await self._namenode.call(caller, wire.FindMany(calls), wire.FoundMany)
        return [found or NotFound("the key does not exist") for found in many.found]


class Deletes(_Batches[Delete, Written]):
    size_max = wire.DELETES_MAX
    result = Written

    async def _call_many(self, caller: Caller, calls: list[Delete]) -> Sequence[Written]:
        verdict = await self._namenode.call(caller, wire.DeleteMany(calls), wire.Verdict)
        return [Written()] * len(calls) if verdict.is_valid else []
