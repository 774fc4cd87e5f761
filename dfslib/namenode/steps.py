"""Reads of any length in steps, each in a snapshot of its own: none keeps the event loop from others for long.

However many are under way, one of them has a step in a turn of the loop.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Callable
from itertools import islice
from typing import Final, TypeVar

from dfslib.errors import InvalidArgument
from dfslib.model import Attr, Entry, Extent, FileType, InodeId
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn
from dfslib.namenode.namespace import content, records
from dfslib.namenode.namespace.sighting import Sighting

T = TypeVar("T")

ENTRIES: Final = 64
"""Of a directory in one step, below 1 ms: a request of somebody else needs some turns of the loop, each behind such a
step."""
EXTENTS: Final = 1024
"""Of a file in one step. The first step in a chunk decodes all of it: 15 ms for 100,000 extents."""
LIMITS: Final = (EXTENTS, EXTENTS, EXTENTS, sys.maxsize)
"""What changes all the time is read in one step in the end."""
_REST_S: Final = 0.001
"""Between steps that may be so long, for requests of others that need several turns."""


class Steps:
    def __init__(self, engine: MetadataEngine) -> None:
        self._engine = engine
        self._turn = asyncio.Lock()

    async def list_entries(
        self, directory: InodeId, after: bytes, limit: int | None = None
    ) -> AsyncIterator[list[Entry]]:
        """Up to `limit` entries behind the name `after`, sorted. Raises NotFound where the directory is gone."""

        def read(txn: ReadTxn) -> list[Entry]:
            records.get_directory(txn, directory)
            return list(islice(records.scan_entries(txn, directory, after), size))

        while size := ENTRIES if limit is None else min(ENTRIES, limit):
            async with self._turn:
                found = self._engine.read(read)
                if len(found) == size:
                    await asyncio.sleep(0)
            if found:
                yield found
            if len(found) < size:
                return
            after = found[-1].name
            limit = None if limit is None else limit - size

    async def read_layout(
        self,
        ino: InodeId,
        span: range,
        use: Callable[[ReadTxn, list[Extent]], T],
        limit: int,
        seen: Sighting | None = None,
        goes_on: Callable[[T], bool] = lambda _: True,
    ) -> tuple[Attr, list[T]] | None:
        """What `use` makes of the extents of a span of bytes, `limit` of them in a step; None where the file has
        changed meanwhile. `limit`: each of LIMITS in turn, until there is an answer. `goes_on` is shown what each step
        has made, and says whether another one is wanted.

        Raises NotFound, InvalidArgument for what is no regular file, Stale where it is not as it was `seen`.
        """

        def read(txn: ReadTxn) -> tuple[Attr, T, int | None]:
            attr = records.get_attr(txn, ino) if seen is None else seen.get_attr(txn, ino)
            if attr.type is not FileType.FILE:
                raise InvalidArgument("not a regular file")
            content.require_whole(txn, attr)
            found, rest = content.read_some(txn, ino, at, span.stop, limit, last_chunk.decode)
            return attr, use(txn, found), rest

        made: list[T] = []
        last_chunk = records.LastChunk()
        at, version = span.start, None
        while True:
            attr, one, rest = self._engine.read(read)
            if version not in (None, attr.version):
                return None
            made.append(one)
            if not goes_on(one) or rest is None:
                return attr, made
            version, at = attr.version, rest
            async with self._turn:
                await asyncio.sleep(_REST_S)
