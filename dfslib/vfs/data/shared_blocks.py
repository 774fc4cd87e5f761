"""Uploads the writes of a write-back batch as one block, so that their bytes do not pass through the namenode.

Small writes are included only if there are many. Otherwise the namenode defers them, which needs no round of syncs on
the datanodes now, but a second transaction for each write later.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from msgspec.structs import replace

from dfslib.errors import DfsError, Unavailable
from dfslib.model import Attr, BlockRef, InodeId, Origin
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.peer.blocks.grants import BlockGrants
from dfslib.peer.session.client import SessionClient
from dfslib.wire import session as wire

_UPLOAD_S: Final = 8.0
"""All later operations of the mount wait for an upload, and so do other clients that have recalled a directory. An HTTP
request does so for 10 s, and detecting a hung datanode, which later uploads then avoid, takes 7 s.
"""
_MANY: Final = 32
"""The number of writes in a batch from which an upload costs less than deferring them."""
_OPTIONAL_S: Final = 0.5
_REST_S: Final = 30.0
"""If an upload of small writes alone fails or takes longer than the first time, none is tried for the second."""


class SharedBlocks:
    """Implements `operation_queue.Uploads`."""

    def __init__(self, session: SessionClient, datanodes: Datanodes) -> None:
        self._session = session
        self._datanodes = datanodes
        self._grants: dict[int, BlockGrants] = {}
        """By replication setting."""
        self._rests_until_s = -math.inf

    @asynccontextmanager
    async def uploaded(self, steps: list[wire.Step], files: Mapping[InodeId, Attr]) -> AsyncIterator[list[wire.Step]]:
        """See `operation_queue.Uploads`."""
        writes = {at: step.operation for at, step in enumerate(steps) if isinstance(step.operation, wire.Write)}
        large = {at: write for at, write in writes.items() if write.size > wire.DEFERRED_MAX}
        loop = asyncio.get_running_loop()
        if len(writes) < _MANY or loop.time() < self._rests_until_s:
            writes = large
        if not writes:
            yield steps
            return
        replication = files[next(iter((large or writes).values())).ino].replication
        writes = {at: write for at, write in writes.items() if files[write.ino].replication == replication}
        if (grants := self._grants.get(replication)) is None:
            request = wire.Allocate(wire.NOTHING, replication=replication)
            grants = self._grants[replication] = BlockGrants(request, self._session.ask, self._datanodes)
        # A mount that ignores a recall for longer than the grace period is evicted.
        limit_s = min(_UPLOAD_S if large else _OPTIONAL_S, self._session.grace_s / 2)
        origins = _origins(writes.values())
        try:
            ref = await _store(grants, writes.values(), origins, limit_s)
        except DfsError:
            if large:
                raise
            self._rests_until_s = loop.time() + _REST_S
            ref = None
        if ref is None:
            yield steps
            return
        try:
            yield _committing(steps, writes, origins, ref)
        except BaseException:
            grants.abandon(ref.block)
            raise

    async def close(self) -> None:
        for grants in list(self._grants.values()):
            await grants.close()


def _origins(writes: Iterable[wire.Write]) -> list[Origin]:
    """Return where each write lies in a block that has their bytes in this order."""
    origins: list[Origin] = []
    block_offset = 0
    for write in writes:
        origins.append(Origin(b"", write.ino, write.pieces[0].offset, size := write.size, block_offset))
        block_offset += size
    return origins


async def _store(grants: BlockGrants, writes: Iterable[wire.Write], origins: list[Origin], limit_s: float) -> BlockRef:
    try:
        async with asyncio.timeout(limit_s):
            return await grants.store([piece.data for write in writes for piece in write.pieces], origins, sync=True)
    except TimeoutError:
        raise Unavailable(f"the datanodes did not store a block within {limit_s:g} s") from None


def _committing(
    steps: Sequence[wire.Step], stored: Mapping[int, wire.Write], origins: Sequence[Origin], ref: BlockRef
) -> list[wire.Step]:
    """Return the steps with a `Commit` in place of each write whose bytes are in the block."""
    result = list(steps)
    for (at, write), origin in zip(stored.items(), origins, strict=True):
        extents = wire.placed(write.pieces, ref.block, origin.block_offset)
        commit = wire.Commit(
            write.ino, extents, [ref], write.append, write.mtime_ns, write.kill_privileges, version=write.version,
            caller_uid=write.caller_uid,
        )  # fmt: skip
        result[at] = replace(steps[at], operation=commit)
    return result
