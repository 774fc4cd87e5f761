"""Drains the changes in progress before a leader steps down.

An upload cannot move to another namenode, and a client cannot send a stream twice. Other requests are served during the
drain. Only a new upload that might outlast the running ones waits for the next leader, with its body unread.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from aiohttp import web

from dfslib.runtime.logs import event
from dfslib.wire import routes

log = logging.getLogger("dfs.group")

_BODIES_MAX: Final = (8 << 20, 64 << 10, 0)
"""The largest new body admitted in each round. A round waits for the changes that the previous one admitted, so rounds
get shorter, and no upload is left after the last however busy the clients are.
"""
_LAST_CHANGES_S: Final = 0.3
"""How long changes without a body may still take while all clients wait. Slower ones fail and must be retried."""


class Handover:
    def __init__(self, timeout_s: float) -> None:
        """Allow at most `timeout_s` for draining the requests in progress before the leader steps down."""
        self._timeout_s = timeout_s
        self._changes: dict[asyncio.Future[None], None] = {}
        """One future for each change in progress. It is cancelled when the change ends or is abandoned."""
        self._body_max: float = math.inf
        self._is_over = asyncio.Event()
        self._hurrying: set[object] = set()
        self._is_hurried = asyncio.Event()
        self._turn = asyncio.Lock()
        self.is_leaving = False
        """Whether new requests must go to the next leader."""

    async def admit(self, request: web.Request) -> None:
        """Delay a request until the handover is over if its body would prolong the drain.

        Requests from servers never wait, because running uploads may depend on them.
        """
        if request.body_exists and not request.path.startswith(routes.CLUSTER):
            while (request.content_length or math.inf) > self._body_max:
                await self._is_over.wait()

    @contextlib.contextmanager
    def change(self) -> Iterator[None]:
        """Track a mutating request while the block runs, so that a leadership handover waits for it."""
        answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._changes[answered] = None
        try:
            yield
        finally:
            del self._changes[answered]
            answered.cancel()

    def hurry(self, caller: object) -> None:
        """Make handovers skip draining the requests in progress, because nothing can be committed.

        This lasts until `caller` calls `take_time`.
        """
        self._hurrying.add(caller)
        self._is_hurried.set()

    def take_time(self, caller: object) -> None:
        """Cancel `caller`'s request to skip draining (`hurry`). Draining resumes when no caller has such a request."""
        self._hurrying.discard(caller)
        if not self._hurrying:
            self._is_hurried.clear()

    @contextlib.asynccontextmanager
    async def leaving(self) -> AsyncIterator[None]:
        """Drain the changes, then run the block that transfers leadership. If it raises, serving resumes."""
        clock = asyncio.get_running_loop().time
        end_s = clock() + self._timeout_s
        async with self._turn:
            self._is_over.clear()
            try:
                for most in _BODIES_MAX:
                    self._body_max = most
                    await self._until_answered(end_s - clock())
                self.is_leaving = True
                await self._until_answered(_LAST_CHANGES_S)
                yield
            except BaseException:
                self.is_leaving = False
                raise
            finally:
                self._body_max = math.inf
                self._is_over.set()

    async def _until_answered(self, timeout_s: float) -> None:
        """Wait for the changes now in progress, and abandon those that outlast the timeout."""
        if not self._changes or timeout_s <= 0:
            return
        changes, hurried = list(self._changes), asyncio.create_task(self._is_hurried.wait())
        either: list[asyncio.Future[Any]] = [asyncio.gather(*changes, return_exceptions=True), hurried]
        try:
            done, _ = await asyncio.wait(either, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            hurried.cancel()
        if not done:
            late = [change for change in changes if not change.done()]
            log.warning(event("changes abandoned", count=len(late), action="handing over leadership"))
            for change in late:
                change.cancel()
