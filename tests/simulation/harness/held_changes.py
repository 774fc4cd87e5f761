"""The namenode holds up the changes that mounts ask for, or its answers to them, so that a test can act meanwhile."""

from __future__ import annotations

import asyncio
from asyncio import sleep
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, asynccontextmanager
from typing import Any, TypeVar
from unittest.mock import patch

from dfslib.namenode.sessions.requests import Requests
from dfslib.namenode.sessions.session import Session
from dfslib.wire import session as wire

T = TypeVar("T")
Wait = Callable[[], Awaitable[object]]
Choice = Callable[[wire.Operation], bool]


def held(is_held: Choice, *, before: Wait | None = None, behind: Wait | None = None) -> AbstractContextManager[object]:
    """Such a change is done once `before` has returned, and answered once `behind` has. A refusal does not wait."""
    change = Requests.change

    async def hold(requests: Requests, session: Session, seq: int, operation: wire.Operation) -> wire.Result:
        if before and is_held(operation):
            await before()
        result = await change(requests, session, seq, operation)
        if behind and is_held(operation):
            await behind()
        return result

    return patch.object(Requests, "change", hold)


def done_late(is_late: Choice) -> AbstractContextManager[object]:
    """Such changes wait at the namenode, as they do for a recall."""
    return held(is_late, before=lambda: sleep(0.6))


def answered_late(seconds: float = 1) -> AbstractContextManager[object]:
    """Others see every change so long before the mount that has asked for it."""
    return held(lambda _: True, behind=lambda: sleep(seconds))


@asynccontextmanager
async def unanswered(kinds: tuple[type, ...], call: Coroutine[Any, Any, T]) -> AsyncIterator[asyncio.Task[T]]:
    """The namenode does the call's change before the body, and answers behind it."""
    is_done, may_answer = asyncio.Event(), asyncio.Event()

    async def wait_for_the_body() -> None:
        is_done.set()
        await may_answer.wait()

    with held(lambda operation: isinstance(operation, kinds), behind=wait_for_the_body):
        calling = asyncio.create_task(call)
        await is_done.wait()
        yield calling
        may_answer.set()
        await calling
