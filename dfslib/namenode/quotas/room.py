"""Checks that a request's body fits into its project before and while it is received, and frees deleted files early."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from dfslib.errors import QuotaExceeded
from dfslib.model import Attr, InodeId
from dfslib.runtime.logs import event
from dfslib.tree import keys, projects, records, uploads
from dfslib.tree.quotas import require_room
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.tree.unlink import free_orphan, reap
from dfslib.wire.quotas import Amount

log = logging.getLogger("dfs.uploads")

_BATCH: Final = 200
"""Entries or files freed per transaction."""
_BATCHES_MAX: Final = 50
"""A refused write waits for this many transactions at most. The garbage collector frees the rest."""
_WRITES_MAX: Final = 20_000


class Attempt(NamedTuple):
    """A write in a project. It creates a file if `is_new`, and otherwise takes the place of `replaced_bytes`.

    `path` is empty for a part of an upload, which is no new attempt at its path.
    """

    project: InodeId
    path: bytes
    replaced_bytes: int
    is_new: bool


class Room:
    """`is_open` contains the files that mounts may have open."""

    def __init__(self, engine: MetadataEngine, is_open: Container[InodeId], now_ns: Callable[[], int]) -> None:
        self._engine = engine
        self._is_open = is_open
        self._now_ns = now_ns
        self.on_reclaimed: Final[list[Callable[[InodeId], Awaitable[None]]]] = []
        """Awaited after a project's deleted files have stopped counting. A snapshot may count for them instead."""

    async def require(self, project: InodeId, size: int, *, is_new: bool = False) -> int:
        """Return how many bytes fit, or raise QuotaExceeded unless `size` more bytes, and a file if `is_new`, do."""
        check = partial(require_room, project=project, more=Amount(max(0, size), int(is_new)))
        try:
            return self._engine.read(check)
        except QuotaExceeded:
            await self.reclaim(project)
            return self._engine.read(check)

    async def require_for(self, attempt: Attempt, size: int, *, is_staged: bool = False) -> int:
        """Like `require`, for a body of `size` bytes. Earlier uploads to its path are dropped if it then fits.

        One that `is_staged` in an upload cannot use the quota of the replaced file while those do.
        """
        project, path, replaced, is_new = attempt
        taken = sum(one.allocated for one in self._engine.read(partial(_earlier, attempt))) if is_staged else 0
        try:
            return await self.require(project, size - max(0, replaced - taken), is_new=is_new)
        except QuotaExceeded:
            if not self._engine.read(partial(_earlier, attempt)):
                raise
        await self._engine.transact(partial(_drop_earlier, attempt, size))
        log.info(event("abandoned upload dropped", path=path.decode("utf-8", "replace")))
        return await self.require(project, size - replaced, is_new=is_new)

    async def admit(self, body: AsyncIterator[bytes], size: int | None, attempt: Attempt) -> AsyncIterator[bytes]:
        """Return the body to store. `size` is its announced length. Raises QuotaExceeded.

        A body of unknown length raises that error once it has grown too long. The commit checks the quota again.
        """
        room = await self.require_for(attempt, size or 0)
        return body if size is not None else self._limited(body, attempt, room)

    async def _limited(self, body: AsyncIterator[bytes], attempt: Attempt, room: int) -> AsyncIterator[bytes]:
        size = 0
        async for piece in body:
            size += len(piece)
            if size - attempt.replaced_bytes > room:
                room = await self.require_for(attempt, size)
            yield piece

    async def reclaim(self, project: InodeId) -> None:
        """Free a project's deleted files and superseded uploads now, so that a write can follow a delete at once.

        Unlike the garbage collector, this does not wait for downloads that have not reached a datanode yet.
        """
        await self.reap()
        for _ in range(_BATCHES_MAX):
            # Read first: until an unlink is durable, a mount still sees the name and may open the file.
            if not (closed := self._engine.read(partial(self._closed, project))):
                break
            await self._engine.transact(partial(self._free, closed))
        for ino in self._engine.read(partial(uploads.superseded, project=project))[:_BATCHES_MAX]:
            await self._engine.transact(partial(_end_upload, ino))
            log.info(event("abandoned upload dropped", ino=ino))
        for listener in self.on_reclaimed:
            await listener(project)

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


def _earlier(attempt: Attempt, txn: ReadTxn) -> list[Attr]:
    found = uploads.by_path(txn, attempt.project).get(attempt.path, []) if attempt.path else []
    return [upload for upload, _ in found if upload.allocated][:_BATCHES_MAX]


def _drop_earlier(attempt: Attempt, size: int, txn: Txn) -> None:
    """Drop the uploads to a path. Raises QuotaExceeded, and so keeps them, unless the attempt then fits."""
    earlier = _earlier(attempt, txn)
    for upload in earlier:
        uploads.end_upload(txn, upload.ino)
    more = size - attempt.replaced_bytes - sum(upload.allocated for upload in earlier)  # the counters follow later
    require_room(txn, attempt.project, Amount(max(0, more), int(attempt.is_new)))


def _end_upload(ino: InodeId, txn: Txn) -> None:
    if txn.get(keys.upload(ino)) is not None:
        uploads.end_upload(txn, ino)
