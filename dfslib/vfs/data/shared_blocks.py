"""Uploads the large writes of a write-back batch as one block, so that their bytes do not pass through the namenode."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from msgspec.structs import replace

from dfslib.errors import Unavailable
from dfslib.model import Attr, BlockRef, InodeId
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.peer.blocks.grants import BlockGrants
from dfslib.peer.session.client import SessionClient
from dfslib.wire import session as wire

_UPLOAD_S: Final = 8.0
"""All later operations of the mount wait for an upload, and so do other clients that have recalled a directory. An HTTP
request does so for 10 s, and detecting a hung datanode, which later uploads then avoid, takes 7 s.
"""


class SharedBlocks:
    """Implements `operation_queue.Uploads`."""

    def __init__(self, session: SessionClient, datanodes: Datanodes) -> None:
        self._session = session
        self._datanodes = datanodes
        self._grants: dict[int, BlockGrants] = {}
        """By replication setting."""

    @asynccontextmanager
    async def uploaded(self, steps: list[wire.Step], files: Mapping[InodeId, Attr]) -> AsyncIterator[list[wire.Step]]:
        """See `operation_queue.Uploads`."""
        large = {
            at: step.operation
            for at, step in enumerate(steps)
            if isinstance(step.operation, wire.Write) and step.operation.size > wire.DEFERRED_MAX
        }
        if not large:
            yield steps
            return
        replication = files[next(iter(large.values())).ino].replication
        large = {at: write for at, write in large.items() if files[write.ino].replication == replication}
        if (grants := self._grants.get(replication)) is None:
            request = wire.Allocate(wire.NOTHING, replication=replication)
            grants = self._grants[replication] = BlockGrants(request, self._session.ask, self._datanodes)
        limit_s = min(_UPLOAD_S, self._session.grace_s / 2)  # a mount that ignores a recall for longer is evicted
        try:
            async with asyncio.timeout(limit_s):
                ref = await grants.store([piece.data for write in large.values() for piece in write.pieces], sync=True)
        except TimeoutError:
            raise Unavailable(f"the datanodes did not store a block within {limit_s:g} s") from None
        try:
            yield _committing(steps, large, ref)
        except BaseException:
            grants.abandon(ref.block)
            raise

    async def close(self) -> None:
        for grants in list(self._grants.values()):
            await grants.close()


def _committing(steps: Sequence[wire.Step], stored: Mapping[int, wire.Write], ref: BlockRef) -> list[wire.Step]:
    """Return the steps with a `Commit` in place of each write whose bytes are in the block, in that order."""
    result, block_offset = list(steps), 0
    for at, write in stored.items():
        extents = wire.placed(write.pieces, ref.block, block_offset)
        commit = wire.Commit(
            write.ino, extents, [ref], write.append, write.mtime_ns, write.kill_privileges, version=write.version
        )
        result[at] = replace(steps[at], operation=commit)
        block_offset += write.size
    return result
