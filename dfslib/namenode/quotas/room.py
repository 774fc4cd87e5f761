"""Checks that a request's body fits into its project before and while it is received, and frees deleted files early."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Container
from functools import partial
from itertools import islice
from typing import Final

from dfslib.errors import QuotaExceeded
from dfslib.model import InodeId
from dfslib.tree import keys, projects, records
from dfslib.tree.quotas import require_room
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.tree.unlink import free_orphan, reap
from dfslib.wire.quotas import Amount

_BATCH: Final = 200
"""Entries or files freed per transaction."""
_BATCHES_MAX: Final = 50
"""A refused write waits for this many transactions at most. The garbage collector frees the rest."""
_WRITES_MAX: Final = 20_000


class Room:
    """`is_open` contains the files that mounts may have open."""

    def __init__(self, engine: MetadataEngine, is_open: Container[InodeId], now_ns: Callable[[], int]) -> None:
        self._engine = engine
        self._is_open = is_open
        self._now_ns = now_ns

    async def require(self, project: InodeId, size: int, *, is_new: bool = False) -> int:
        """Return how many bytes fit, or raise QuotaExceeded unless `size` more bytes, and a file if `is_new`, do."""
        check = partial(require_room, project=project, more=Amount(max(0, size), int(is_new)))
        try:
            return self._engine.read(check)
        except QuotaExceeded:
            await self.reclaim(project)
            return self._engine.read(check)

    async def admit(
        self, body: AsyncIterator[bytes], size: int | None, project: InodeId, replaced: int, *, is_new: bool = False
    ) -> AsyncIterator[bytes]:
        """Return a body to store in place of `replaced` bytes. `size` is its announced length. Raises QuotaExceeded.

        A body of unknown length raises that error once it has grown too long. The commit checks the quota again.
        """
        room = await self.require(project, (size or 0) - replaced, is_new=is_new)
        return body if size is not None else self._limited(body, project, -replaced, room)

    async def _limited(
        self, body: AsyncIterator[bytes], project: InodeId, size: int, room: int
    ) -> AsyncIterator[bytes]:
        async for piece in body:
            size += len(piece)
            if size > room:
                room = await self.require(project, size)
            yield piece

    async def reclaim(self, project: InodeId) -> None:
        """Free a project's deleted files now, so that a write can follow a delete at once.

        Unlike the garbage collector, this does not wait for downloads that have not reached a datanode yet.
        """
        await self.reap()
        for _ in range(_BATCHES_MAX):
            # Read first: until an unlink is durable, a mount still sees the name and may open the file.
            if not (closed := self._engine.read(partial(self._closed, project))):
                break
            await self._engine.transact(partial(self._free, closed))

    async def reap(self) -> None:
        """Take apart the trees that were removed recursively, whose files count as if they still had their names."""
        for _ in range(_BATCHES_MAX):
            if self._engine.read(lambda txn: next(records.scan_state(txn, keys.DETACHED), None)) is None:
                break
            await self._engine.transact(lambda txn: reap(txn, _BATCH, self._now_ns()))

    def _closed(self, project: InodeId, txn: ReadTxn) -> list[InodeId]:
        record = projects.find_project(txn, project)
        if record is None or not record.usage.orphan_bytes:
            return []
        orphans = (attr.ino for attr in projects.scan_orphans(txn, project))
        return list(islice((ino for ino in orphans if self._may_free(txn, ino)), _BATCH))

    def _free(self, files: list[InodeId], txn: Txn) -> None:
        for ino in files:
            if len(txn.writes) < _WRITES_MAX and txn.get(keys.orphan(ino)) is not None and self._may_free(txn, ino):
                free_orphan(txn, ino)

    def _may_free(self, txn: ReadTxn, ino: InodeId) -> bool:
        return ino not in self._is_open and txn.get(keys.upload(ino)) is None
