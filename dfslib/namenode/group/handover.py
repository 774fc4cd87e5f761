"""A leader that is to give up leading goes on until it has answered the changes that it has begun.

An upload cannot move to another namenode, and a client cannot send a stream twice. All others are served meanwhile;
only a new upload that might outlast those of before waits for the next leader, with its body unread.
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
"""Bytes that a new body may have, round by round. Each round waits for the changes that the one before has let in, so
they get shorter, and the last one has left none however busy the clients are."""
_LAST_CHANGES_S: Final = 0.3
"""For changes without a body, while all clients wait. What takes longer fails, and is to be sent again."""


class Handover:
    def __init__(self, timeout_s: float) -> None:
        """`timeout_s`: so long it leads on at most."""
        self._timeout_s = timeout_s
        self._changes: dict[asyncio.Future[None], None] = {}
        """Each is cancelled when it is waited for no more."""
        self._body_max: float = math.inf
        self._is_over = asyncio.Event()
        self._hurrying: set[object] = set()
        self._is_hurried = asyncio.Event()
        self._turn = asyncio.Lock()
        self.is_leaving = False
        """Whatever comes is for the next leader."""

    async def admit(self, request: web.Request) -> None:
        """Return at once, or behind the handover where the request would hold that up. What servers tell the leader
        never waits: the uploads of before may need it."""
        if request.body_exists and not request.path.startswith(routes.CLUSTER):
            while (request.content_length or math.inf) > self._body_max:
                await self._is_over.wait()

    @contextlib.contextmanager
    def change(self) -> Iterator[None]:
        """Around a request that may change something, and that this namenode answers itself."""
        answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._changes[answered] = None
        try:
            yield
        finally:
            del self._changes[answered]
            answered.cancel()

    def hurry(self, who: object) -> None:
        """`who` knows that nothing can be committed: so no change is waited for, until it calls `take_time`."""
        self._hurrying.add(who)
        self._is_hurried.set()

    def take_time(self, who: object) -> None:
        """`who` takes its own hurry back, if it has one. That of others holds."""
        self._hurrying.discard(who)
        if not self._hurrying:
            self._is_hurried.clear()

    @contextlib.asynccontextmanager
    async def leaving(self) -> AsyncIterator[None]:
        """Around what has another one lead; entered when no change is under way, or the time is over. Where that
        raises, this one serves as before."""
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
        """The changes that are under way now. Those that take longer are waited for no more."""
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
            log.warning(event("changes are broken off", count=len(late), action="another namenode is to lead"))
            for change in late:
                change.cancel()
