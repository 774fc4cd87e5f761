"""Range reads for mounts. Files stay open briefly between reads, and cached data is read without a thread."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import InvalidArgument
from dfslib.export.folder import Folder, OpenFile
from dfslib.export.prefetch import Prefetcher
from dfslib.export.quick_reads import QuickReads
from dfslib.model import User
from dfslib.runtime.disk import Disk
from dfslib.transfer.whole_files import in_thread
from dfslib.wire import exports as wire

_KEPT_S: Final = 1.0
"""Interval for closing idle files. A deleted file keeps its disk space until it is closed."""


class _Key(NamedTuple):
    folder: Folder
    path: bytes
    version: int
    user: User | None


class _Kept:
    def __init__(self, file: OpenFile) -> None:
        self.file = file
        self.readers = 0
        self.was_read = True
        """Whether it was read since the last sweep."""


class FileReader:
    """Serves reads from a cache of open files. Event loop only."""

    def __init__(self, pool: ThreadPoolExecutor, monotonic_s: Callable[[], float], disk: Disk) -> None:
        self._pool = pool
        self._files: dict[_Key, _Kept] = {}
        self._sweep_scheduled = False
        self._prefetcher = Prefetcher(pool, monotonic_s)
        self._quick: defaultdict[Folder, QuickReads] = defaultdict(partial(QuickReads, monotonic_s, disk))

    def content_from_memory(self, folder: Folder, operation: wire.Open) -> wire.ExportContent | None:
        """Return an entry's attributes and a small file's data from the kernel's caches, or None if that would block.

        A cache miss is reported to the prefetcher.
        """
        content = folder.content_from_memory(operation.path, min(operation.most, wire.SHORT_MAX), self._quick[folder])
        if content is None:
            self._prefetcher.missed(folder, operation.path)
            return None
        return wire.ExportContent(*content)

    def from_memory(
        self, folder: Folder, operation: wire.Read | wire.ReadShort, user: User | None
    ) -> list[bytes] | None:
        """Read the requested ranges without blocking. Return None unless the file is open and the data is cached."""
        kept = self._files.get(_Key(folder, operation.path, operation.version, user))
        if kept is None:
            return None
        kept.was_read = True
        return kept.file.read_from_memory(_ranges(operation), self._quick[folder])

    async def read(self, folder: Folder, operation: wire.Read | wire.ReadShort, user: User | None) -> list[bytes]:
        """Read the requested ranges in a thread. Raises Stale and the errors of opening the file."""
        ranges = _ranges(operation)
        key = _Key(folder, operation.path, operation.version, user)
        kept = self._files.get(key)
        if kept is None:
            opened = await in_thread(self._pool, partial(folder.open_version, operation.path, operation.version, user))
            kept = self._keep(key, opened)
        kept.readers += 1
        kept.was_read = True
        try:
            return await in_thread(self._pool, partial(kept.file.read_ranges, ranges))
        finally:
            kept.readers -= 1
            if not kept.readers and self._files.get(key) is not kept:
                kept.file.close()

    def _keep(self, key: _Key, opened: OpenFile) -> _Kept:
        """Cache an open file. It replaces any that was opened concurrently, which its last reader closes."""
        before, kept = self._files.pop(key, None), _Kept(opened)
        if before is not None and not before.readers:
            before.file.close()
        self._files[key] = kept
        if not self._sweep_scheduled:
            self._sweep_scheduled = True
            asyncio.get_running_loop().call_later(_KEPT_S, self._sweep)
        return kept

    def _sweep(self) -> None:
        """Close the files that were not read since the last sweep."""
        for key, kept in list(self._files.items()):
            if not kept.was_read and not kept.readers:
                self._files.pop(key).file.close()
            kept.was_read = False
        self._sweep_scheduled = bool(self._files)
        if self._sweep_scheduled:
            asyncio.get_running_loop().call_later(_KEPT_S, self._sweep)

    def close(self) -> None:
        """Close the idle files. The others are closed by their last reader."""
        while self._files:
            _, kept = self._files.popitem()
            if not kept.readers:
                kept.file.close()


def _ranges(operation: wire.Read | wire.ReadShort) -> Sequence[tuple[int, int]]:
    """Return the validated ranges of a read. Raises InvalidArgument."""
    if isinstance(operation, wire.Read):
        ranges, most = [(operation.start, min(operation.end, operation.start + wire.READ_MAX))], wire.READ_MAX
    else:
        ranges, most = operation.ranges, wire.SHORT_MAX
    if not all(0 <= end - start <= most for start, end in ranges):
        raise InvalidArgument(f"invalid range: its length must be between 0 and {most} bytes")
    return ranges
