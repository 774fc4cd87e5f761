"""Stores new blocks: allocates them in one request for all waiting batches, uploads them, and abandons unused ones."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Collection, Coroutine, Sequence
from typing import Any, Final, Protocol

from msgspec.structs import replace

from dfslib.errors import BlockGone, DfsError, InputOutput, NoSpace
from dfslib.model import BlockId, BlockRef, Buffer, NodeId, Origin, parse_block
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.wire import session as wire

_UPLOADS: Final = 2
"""Concurrent uploads per file: the next batch uploads while one commits."""
_AHEAD_MAX: Final = 8
"""The limit of batches that get a block before their turn. Later ones benefit from newer datanode state."""
_REGRANTS_MAX: Final = 16
"""How often a block may be refused again by datanodes on which the namenode has made space. It deletes automatic
snapshots for one block at a time, and another writer may take that space first.
"""


class _Call(Protocol):
    def __call__(self, operation: wire.Operation, *, patient: bool = False) -> Coroutine[Any, Any, wire.Result]: ...


class BlockGrants:
    """Stores the blocks that `request` allocates. `call` sends a request to the namenode."""

    def __init__(self, request: wire.Allocate, call: _Call, datanodes: Datanodes, uploads_max: int = _UPLOADS) -> None:
        self._request = request
        self._call = call
        self._datanodes = datanodes
        self._uploads = asyncio.Semaphore(uploads_max)
        self._waiting = 0
        """How many batches wait for their turn."""
        self._ready: deque[wire.BlockGrant] = deque()
        """Grants for those batches, at most one each."""
        self._coming = 0
        """How many extra grants have been requested and not yet received."""
        self._abandoning: set[asyncio.Task[None]] = set()

    async def store(self, pieces: Sequence[Buffer], origins: Sequence[Origin] = (), *, sync: bool) -> BlockRef:
        """Upload one block, avoiding full datanodes. The caller must commit or `abandon` it.

        Raises NoSpace and transient errors.
        """
        full: set[NodeId] = set()
        regrants = 0
        while True:
            try:
                return await self._store_without(full, pieces, origins, sync)
            except NoSpace as error:
                more = set(map(NodeId, error.failed)) - full
                full |= more
                regrants += not more
                if not error.failed or regrants > _REGRANTS_MAX or len(full) > wire.FULL_MAX:
                    raise

    async def _store_without(
        self, full: Collection[NodeId], pieces: Sequence[Buffer], origins: Sequence[Origin], sync: bool
    ) -> BlockRef:
        size_bytes = sum(map(len, pieces))
        async with self._turn(full, size_bytes) as grant:
            done = await self._datanodes.put(grant, pieces, origins, sync=sync)
            nodes = tuple(NodeId(node) for node in done.nodes)
            ref = BlockRef(parse_block(done.block), done.size, int(done.crc32c, 16), nodes)
            if ref.block != grant.block or ref.size != size_bytes:
                raise InputOutput(f"a datanode stored {ref.size} bytes of {size_bytes}")
        return ref

    @contextlib.asynccontextmanager
    async def _turn(self, full: Collection[NodeId], size_bytes: int) -> AsyncIterator[wire.BlockGrant]:
        """Wait for an upload slot, and yield a grant that avoids the `full` datanodes.

        The block is abandoned if the body raises; otherwise the caller must commit or `abandon` it. Raises the
        namenode's errors. If a grant that was allocated ahead fails, this raises BlockGone instead, since its targets
        and tokens may just be outdated.
        """
        await self._wait()
        try:
            has_waited = bool(self._ready) and not full
            grant = self._ready.popleft() if has_waited else await self._allocate(full, size_bytes)
            try:
                yield grant
            except BaseException as error:
                self.abandon(grant.block, self._datanodes.recently_failed())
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

    async def _allocate(self, full: Collection[NodeId], size_bytes: int) -> wire.BlockGrant:
        """Request grants. If the caller is cancelled, they are abandoned, since the session owns them until then."""
        # Other batches do not get blocks that avoid datanodes which only this one has found full.
        more = 0 if full else max(0, min(self._waiting, _AHEAD_MAX) - self._coming)
        request = replace(
            self._request, count=1 + more, near=self._datanodes.near(), full=sorted(full), size_bytes=size_bytes
        )
        allocation = asyncio.ensure_future(self._call(request))
        self._coming += more
        try:
            answer = await asyncio.shield(allocation)
        except asyncio.CancelledError:
            self._spawn(self._abandon_unused(allocation))
            raise
        finally:
            self._coming -= more
        assert isinstance(answer, wire.BlockGrants)
        self._ready.extend(answer.grants[1:])
        self._keep(self._waiting)
        return answer.grants[0]

    def _keep(self, count: int) -> None:
        while len(self._ready) > count:
            self.abandon(self._ready.pop().block)

    async def _abandon_unused(self, allocation: asyncio.Future[wire.Result]) -> None:
        with contextlib.suppress(DfsError):
            answer = await allocation
            assert isinstance(answer, wire.BlockGrants)
            for grant in answer.grants:
                self.abandon(grant.block)

    def abandon(self, block: BlockId, failed: Sequence[NodeId] = ()) -> None:
        """Release an uncommitted block in the background, and report the datanodes that failed.

        If the message is lost, the namenode releases the block when the session ends. It has no effect on a block that
        was committed after all.
        """
        self._spawn(self._send_abandon(block, failed))

    async def _send_abandon(self, block: BlockId, failed: Sequence[NodeId]) -> None:
        with contextlib.suppress(DfsError):
            await self._call(wire.Abandon([block], list(failed)), patient=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work, name="abandon")
        self._abandoning.add(task)
        task.add_done_callback(self._abandoning.discard)

    async def close(self) -> None:
        """Cancel pending abandons. The namenode releases those blocks with the session."""
        for task in self._abandoning:
            task.cancel()
        await asyncio.gather(*self._abandoning, return_exceptions=True)
