"""Splits long metadata reads into short steps, each with its own snapshot, so that none blocks the event loop.

However many reads are running, only one takes a step per iteration of the loop.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Callable
from itertools import islice
from typing import Final, TypeVar

from dfslib.errors import InvalidArgument
from dfslib.model import Attr, Entry, Extent, FileType, InodeId, is_in_snapshot
from dfslib.tree import content, records
from dfslib.tree.resolved_file import ResolvedFile
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn

T = TypeVar("T")

ENTRIES: Final = 64
"""Directory entries per step, which takes under 1 ms. Any other request needs several loop iterations, and waits for
one step in each.
"""
EXTENTS: Final = 1024
"""Extents per step. The first step in a page decodes all of it: 15 ms for 100,000 extents of an older format."""
LIMITS: Final = (EXTENTS, EXTENTS, EXTENTS, sys.maxsize)
"""The step sizes of successive attempts. A file that keeps changing is finally read in a single step."""
_STEPS_PER_PAGE: Final = 128
"""Every step reads its whole page, so a page of an older format with millions of extents takes longer steps."""
_REST_S: Final = 0.001
"""The pause between extent steps, which can be long. It lets requests that need several loop iterations finish."""


class Steps:
    def __init__(self, engine: MetadataEngine) -> None:
        self._engine = engine
        self._turn = asyncio.Lock()
        self._thread_turn = asyncio.Lock()

    async def list_entries(
        self, directory: InodeId, after: bytes, limit: int | None = None
    ) -> AsyncIterator[list[Entry]]:
        """Yield sorted pages of up to `limit` entries in all, starting after the name `after`.

        Raises NotFound if the directory is removed.
        """

        def read(txn: ReadTxn) -> list[Entry]:
            records.get_directory(txn, directory)
            return list(islice(records.scan_entries(txn, directory, after), size))

        while size := ENTRIES if limit is None else min(ENTRIES, limit):
            if is_in_snapshot(directory):  # it may have to skip any number of newer entries
                async with self._thread_turn:
                    found = await asyncio.to_thread(self._engine.read, read)
            else:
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
        seen: ResolvedFile | None = None,
        wants_more: Callable[[T], bool] = lambda _: True,
    ) -> tuple[Attr, list[T]] | None:
        """Read a file's extents in the byte range `span`, in batches of `limit` that each use their own snapshot.

        Return the file's attributes and the result of `use` for each batch, or None if the file changed between
        batches; the caller then retries with the next of LIMITS. `wants_more` gets each batch's result and returns
        whether to continue. Raises NotFound, InvalidArgument if the inode is not a regular file, and Stale if it does
        not match `seen`.
        """

        def read(txn: ReadTxn) -> tuple[Attr, T, int | None]:
            attr = records.get_attr(txn, ino) if seen is None else seen.get_attr(txn, ino)
            if attr.type is not FileType.FILE:
                raise InvalidArgument("not a regular file")
            content.require_whole(txn, attr)
            most = max(limit, len(last_page) // _STEPS_PER_PAGE)
            found, rest = content.read_some(txn, ino, at, span.stop, most, last_page.decode)
            return attr, use(txn, found), rest

        made: list[T] = []
        last_page = records.LastPage()
        at, version = span.start, None
        while True:
            attr, one, rest = self._engine.read(read)
            if version not in (None, attr.version):
                return None
            made.append(one)
            if not wants_more(one) or rest is None:
                return attr, made
            version, at = attr.version, rest
            async with self._turn:
                await asyncio.sleep(_REST_S)
