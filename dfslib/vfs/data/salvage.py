"""Stores buffered writes in /lost+found when an eviction keeps them from going to their file.

That happens if the lock that guarded the file went to another host, if others have rewritten or removed the file, or if
it is unknown whether an append was committed. It also happens to all unflushed writes of a fenced volume. The new
file has only those bytes, at their offsets.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import DfsError
from dfslib.model import Attr, Buffer, InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.peer.session.deadlines import retrying
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.dentries import Dentries
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import KERNEL_PID, Caller
from dfslib.vfs.writeback.lost_found import LostFound, path_components
from dfslib.wire import session as wire

log = logging.getLogger("dfs.writer")

_MOUNT: Final = Caller(0, 0, KERNEL_PID)
"""No program makes these writes."""


class Unflushed(NamedTuple):
    """Bytes with their offsets that cannot go to `file`. They are stored outside the directory `fenced`, if given."""

    file: Attr
    path: str
    pieces: Sequence[tuple[int, Buffer]]
    reason: DfsError
    fenced: str = ""


class Salvage:
    """Stores one file at a time, because files share directories that may have to be created. `mount` is its name."""

    def __init__(self, session: SessionClient, files: OpenFiles, tasks: Tasks, names: Dentries, mount: str) -> None:
        self._session = session
        self._files = files
        self._tasks = tasks
        self._names = names
        self._mount = mount
        self._queue: deque[Unflushed] = deque()
        self._current: Unflushed | None = None
        self._storing: asyncio.Task[None] | None = None
        self.refused: Final[list[Unflushed]] = []
        """What a fenced volume could not store. The caller must store it elsewhere or report its loss."""

    @property
    def unstored(self) -> list[Unflushed]:
        return [*filter(None, [self._current]), *self._queue]

    def add(self, file: Attr, pieces: Sequence[tuple[int, Buffer]], reason: DfsError) -> None:
        self.enqueue(Unflushed(file, self._names.path_to(file.ino), pieces, reason))

    def enqueue(self, writes: Unflushed) -> None:
        self._queue.append(writes)
        if self._storing is None:
            self._storing = self._tasks.spawn(self._store_all(), "salvage")

    async def flush(self, limit_s: float) -> int:
        """Wait up to `limit_s` until everything is stored. Return how many files are left."""
        if self._storing is not None:
            await asyncio.wait([self._storing], timeout=limit_s)
        return len(self.unstored)

    async def _store_all(self) -> None:
        try:
            while self._queue:
                self._current = self._queue.popleft()
                await self._store(self._current)
        finally:
            self._storing = self._current = None
        self._session.force_reconnect()  # drops the caches: the namenode does not notify a mount of its own changes

    async def _store(self, writes: Unflushed) -> None:
        fields = _fields(writes)
        lost_found = LostFound(self._request, self._mount, avoided=writes.fenced)
        try:
            copy, stored = await lost_found.new_file(writes.path, writes.file)
            await retrying(partial(self._write, copy, writes.pieces))
        except DfsError as error:
            if writes.fenced:
                log.warning(event("cannot store writes in the cluster's lost+found", **fields, lost_found=error))
                self.refused.append(writes)
            else:
                log.error(event("writes lost", **fields, lost_found=error))  # noqa: TRY400
        else:
            log.error(event("conflicting writes stored in lost+found", stored=stored, **fields))

    async def _request(self, operation: wire.Operation) -> wire.Result:
        return await retrying(partial(self._session.call, operation, patient=True))

    async def _write(self, copy: InodeId, pieces: Sequence[tuple[int, Buffer]]) -> None:
        _, handle = await self._files.open(copy, os.O_WRONLY, kill_privileges=False)
        try:
            for offset, data in pieces:
                await self._files.write(_MOUNT, handle, offset, data, append=False, kill_privileges=False)
            await self._files.fsync(handle)
        finally:
            self._files.release(handle)


def by_file(
    writes: Iterable[tuple[Attr, str, Sequence[tuple[int, Buffer]]]], reason: DfsError, fenced: str = ""
) -> list[Unflushed]:
    """Join the writes to each file, in their order."""
    files: dict[InodeId, tuple[Attr, str, list[tuple[int, Buffer]]]] = {}
    for file, path, pieces in writes:
        files.setdefault(file.ino, (file, path, []))[2].extend(pieces)
    return [Unflushed(*one, reason, fenced) for one in files.values()]


class HostRescue:
    """Stores writes in `folder` on this host when the mount has lost the right to store them in the cluster.

    It works in the background, because the folder may be in this mount, whose calls wait for a replay.
    """

    def __init__(self, disk: Disk, folder: Path | None, tasks: Tasks) -> None:
        self._disk = disk
        self._folder = folder
        self._tasks = tasks
        self._storing: set[asyncio.Task[None]] = set()

    def add(self, writes: Iterable[tuple[Attr, str, Sequence[tuple[int, Buffer]]]], reason: DfsError) -> None:
        if self._folder is not None and (files := by_file(writes, reason)):
            task = self._tasks.spawn(asyncio.to_thread(store_on_host, self._disk, self._folder, files), "rescue")
            self._storing.add(task)
            task.add_done_callback(self._storing.remove)

    async def flush(self) -> None:
        """Wait until all is stored, or its loss is logged."""
        if self._storing:
            await asyncio.wait(self._storing)


def store_on_host(disk: Disk, folder: Path | None, unflushed: Sequence[Unflushed]) -> None:
    """Store writes below a new local folder that only this user can enter, and log where, or their loss. Blocks."""
    for writes in unflushed:
        if folder is None:
            log.error(event("writes lost", **_fields(writes)))
            continue
        try:
            stored = _write_local(disk, folder, writes)
        except OSError as error:
            log.error(event("writes lost", **_fields(writes), lost_found=error))  # noqa: TRY400
        else:
            log.error(event("unflushed writes stored on this host", stored=stored, **_fields(writes)))


def _write_local(disk: Disk, folder: Path, writes: Unflushed) -> Path:
    folder.mkdir(0o700, parents=True, exist_ok=True)
    path = folder.joinpath(*map(os.fsdecode, path_components(writes.path)))
    if path.exists():  # a replaced file has had the same name
        path = folder / f"inode-{writes.file.ino}"
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("xb") as file:
        for offset, data in writes.pieces:
            file.seek(offset)
            file.write(data)
        file.flush()
        disk.sync_file(file.fileno())
    return path


def _fields(writes: Unflushed) -> dict[str, object]:
    size_bytes = sum(len(data) for _, data in writes.pieces)
    return {"path": writes.path, "inode": writes.file.ino, "bytes": size_bytes, "reason": writes.reason}
