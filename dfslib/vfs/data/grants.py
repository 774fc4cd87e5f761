"""The new blocks of one file: asked of the namenode for all batches that wait, and given up where they are not used."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Collection, Coroutine, Sequence
from typing import Any, Final

from dfslib.errors import BlockGone, DfsError
from dfslib.model import BlockId, InodeId, NodeId
from dfslib.vfs.data.datanodes import Datanodes
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

_UPLOADS: Final = 2
"""Of one file at a time: while one is committed, the next is on its way."""
_AHEAD_MAX: Final = 8
"""Batches that have their block before their turn. The others get theirs when more is known of the datanodes."""


class Grants:
    def __init__(self, ino: InodeId, session: SessionClient, datanodes: Datanodes) -> None:
        self._ino = ino
        self._session = session
        self._datanodes = datanodes
        self._uploads = asyncio.Semaphore(_UPLOADS)
        self._waiting = 0
        """How many batches wait for their turn."""
        self._ready: deque[wire.Grant] = deque()
        """Grants for those batches, at most one each."""
        self._coming = 0
        """How many more were asked for, and are not answered yet."""
        self._abandoning: set[asyncio.Task[None]] = set()

    @contextlib.asynccontextmanager
    async def turn(self, full: Collection[NodeId]) -> AsyncIterator[wire.Grant]:
        """A block to be stored inside; it is given up where that raises, and else the caller's to commit or `abandon`.
        It is on none of the datanodes that are `full`.

        Raises what the namenode says, and BlockGone in place of what went wrong with a grant that has waited: its
        datanodes and its passes are those of some time ago.
        """
        await self._wait()
        try:
            has_waited = bool(self._ready) and not full
            grant = self._ready.popleft() if has_waited else await self._ask(full)
            try:
                yield grant
            except BaseException as error:
                self.abandon(grant.block, self._datanodes.suspects())
                self._keep(0)  # they may name the same datanodes
                if has_waited and isinstance(error, DfsError):
                    raise BlockGone(error.message) from error
                raise
        finally:
            self._uploads.release()

    async def _wait(self) -> None:
        self._waiting += 1
        try:
            await self._uploads.acquire()
        except asyncio.CancelledError:
            self._keep(self._waiting - 1)
            raise
        finally:
            self._waiting -= 1

    async def _ask(self, full: Collection[NodeId]) -> wire.Grant:
        """Blocks are ours until they are committed or given up, also where nobody waits for them any more."""
        # Other batches do not get blocks that avoid what only this one has found full.
        more = 0 if full else max(0, min(self._waiting, _AHEAD_MAX) - self._coming)
        request = wire.Allocate(self._ino, 1 + more, self._datanodes.near(), sorted(full))
        asking = asyncio.ensure_future(self._session.call(request))
        self._coming += more
        try:
            answer = await asyncio.shield(asking)
        except asyncio.CancelledError:
            self._spawn(self._abandon_unused(asking))
            raise
        finally:
            self._coming -= more
        assert isinstance(answer, wire.Grants)
        self._ready.extend(answer.grants[1:])
        self._keep(self._waiting)
        return answer.grants[0]

    def _keep(self, count: int) -> None:
        while len(self._ready) > count:
            self.abandon(self._ready.pop().block)

    async def _abandon_unused(self, asking: asyncio.Future[wire.Result]) -> None:
        with contextlib.suppress(DfsError):
            answer = await asking
            assert isinstance(answer, wire.Grants)
            for grant in answer.grants:
                self.abandon(grant.block)

    def abandon(self, block: BlockId, failed: Sequence[NodeId] = ()) -> None:
        """The block is not going to be committed; the next one had better not go to those that failed. Nobody waits for
        it; what the namenode does not hear of, it gives up itself when the session ends. Said of one that was committed
        all the same, it changes nothing."""
        self._spawn(self._tell_abandoned(block, failed))

    async def _tell_abandoned(self, block: BlockId, failed: Sequence[NodeId]) -> None:
        with contextlib.suppress(DfsError):
            await self._session.call(wire.Abandon([block], list(failed)), patient=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work, name="abandon")
        self._abandoning.add(task)
        task.add_done_callback(self._abandoning.discard)

    async def close(self) -> None:
        """What is not given up yet goes with the session."""
        for task in self._abandoning:
            task.cancel()
        await asyncio.gather(*self._abandoning, return_exceptions=True)
