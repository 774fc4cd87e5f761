"""Keeps the files of a few unsynced blocks open, so that each can be synced by itself.

The kernel records a failed writeback in the file's inode, and forgets it when it evicts that inode. A later fsync would
then succeed. An open file is never evicted.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from typing import Final

from dfslib.model import BlockId
from dfslib.runtime.executor import Executor

_FILES_MAX: Final = 32
"""For more files, one sync of the whole file system is faster."""
_REQUIRED_FILES_MAX: Final = 256
"""The limit if every unsynced file must be kept: the blocks of half a second, between two syncs by the namenode."""


class PinnedFiles:
    """Descriptors that have been open since their blocks were written. Thread-safe."""

    def __init__(self, executor: Executor) -> None:
        self._lock = executor.lock()
        self._descriptors: dict[BlockId, int] = {}
        self.keeps_all = False
        """Set if syncfs(2) does not report errors, so that only the files themselves can."""

    @property
    def is_exhausted(self) -> bool:
        """Whether new blocks must be synced as they are written. Those already being written are still adopted."""
        return self.keeps_all and len(self._descriptors) >= _REQUIRED_FILES_MAX

    def adopt(self, block: BlockId, fd: int) -> None:
        """Take ownership of the descriptor with which a block was written. It is closed at once if there is no room."""
        with self._lock:
            unneeded = self._descriptors.pop(block, None)  # of a file that this one has replaced
            if self.keeps_all or len(self._descriptors) < _FILES_MAX:
                self._descriptors[block] = fd
            else:
                unneeded = fd
        if unneeded is not None:
            os.close(unneeded)

    def has_all(self, blocks: set[BlockId]) -> bool:
        with self._lock:
            return blocks <= self._descriptors.keys()

    def keep_only(self, unsynced: Callable[[], Collection[BlockId]]) -> None:
        """Close all files but those of the blocks from `unsynced`. Closing a deleted file waits for the disk."""
        with self._lock:
            blocks = unsynced()  # under the lock, or a file that is adopted meanwhile would be closed
            unneeded = [self._descriptors.pop(block) for block in list(self._descriptors) if block not in blocks]
        for fd in unneeded:
            os.close(fd)
