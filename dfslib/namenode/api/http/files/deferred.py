"""Serves small files whose bytes are still in the metadata directly from the namenode.

A redirect would make the client wait until the bytes had been moved to a datanode.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import Stale
from dfslib.model import Attr, FileType, InodeId
from dfslib.namenode.access.admission import principal_of
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.transfer.content_answer import plan
from dfslib.tree import content
from dfslib.tree.deferred import find_deferred
from dfslib.tree.resolved_file import ResolvedFile
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn
from dfslib.wire.conditions import validators
from dfslib.wire.content_types import sent_headers, stored_headers
from dfslib.wire.ranges import ByteRange
from dfslib.wire.session import DEFERRED_MAX

_EXTENTS: Final = range(1, 65)
"""The extent counts of files that are read on the event loop, which this blocks for about 0.1 ms."""
_FOLLOWS_ONLY: Final = "dfs-client"
"""The User-Agent of old DFS clients, which mistake any response but a redirect for a directory."""


class DeferredFiles:
    def __init__(self, engine: MetadataEngine, deferral: Deferral, new_boundary: Callable[[], str]) -> None:
        """Set up the handler. `new_boundary` returns an unpredictable boundary for multipart range responses."""
        self._engine = engine
        self._deferral = deferral
        self._new_boundary = new_boundary

    async def answer(
        self, request: web.Request, ino: InodeId, seen: ResolvedFile, name: bytes, *, to_be_saved: bool
    ) -> web.Response | None:
        """Answer a GET or HEAD, or return None if a datanode must serve the file. Raises ConditionFailed."""
        is_metadata_only = self._deferral.is_metadata_only
        if request.headers.get("User-Agent") == _FOLLOWS_ONLY or not (is_metadata_only or self._deferral.has_any):
            return None
        if principal_of(request).link and "Content-Security-Policy" in stored_headers(name):
            # A document that is shown at the link's own URL could override the referrer policy and leak the link.
            if not is_metadata_only:
                return None
            to_be_saved = True
        find = partial(_find, ino=ino, seen=seen, extents=range(sys.maxsize) if is_metadata_only else _EXTENTS)
        found = await asyncio.to_thread(self._engine.read, find) if is_metadata_only else self._engine.read(find)
        if found is None:
            return None
        attr, data = found
        # Unlike a datanode's URL, this one is the same for all versions, so caches must revalidate.
        headers = {**sent_headers(name, to_be_saved=to_be_saved), "Cache-Control": "private, no-cache"}
        answer = plan(request, validators(attr), len(data), headers, self._new_boundary)
        if isinstance(answer, web.Response):
            return answer
        body = b"".join(data[part.start : part.end] if isinstance(part, ByteRange) else part for part in answer.parts)
        return web.Response(status=answer.status, headers=answer.headers, body=body)


def _find(txn: ReadTxn, ino: InodeId, seen: ResolvedFile, extents: range) -> tuple[Attr, bytes] | None:
    """Return a small file's attributes and bytes, or None if any are on datanodes or its extent count is not in
    `extents`.
    """
    try:
        attr = seen.get_attr(txn, ino)
    except Stale:
        return None  # let a datanode refuse it: clients retry after its refusals, but not the namenode's
    if attr.type is not FileType.FILE or attr.size > DEFERRED_MAX:
        return None
    found, _ = content.read_some(txn, ino, 0, attr.size, extents.stop)
    if len(found) not in extents:
        return None
    data = bytearray(attr.size)
    for extent in found:
        block = find_deferred(txn, extent.block)
        if block is None:
            return None
        data[extent.offset : extent.end] = block[extent.block_offset : extent.block_offset + extent.length]
    return attr, bytes(data)
