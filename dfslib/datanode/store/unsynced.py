"""Tracks which blocks are not known to be durable. Does no I/O.

 published --file and directory synced, or whole volume synced--> synced
     | any sync on the volume fails
     v
 doubtful --rewritten (volume_sync.py)--> synced
     | corrupt, vanished or given up
     v
 lost, until reported to the namenode

No later sync makes a doubtful block durable, because the kernel marks pages clean even if writing them failed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from dfslib.model import BlockId
from dfslib.runtime.disk import NO_DESCRIPTORS
from dfslib.runtime.executor import Executor


class Unsynced:
    """The durability state of a volume's blocks. Thread-safe and non-blocking."""

    def __init__(self, executor: Executor) -> None:
        self._lock = executor.lock()
        self._unsynced: set[BlockId] = set()
        self._doubtful: set[BlockId] = set()
        self._lost: set[BlockId] = set()
        self._being_lost: Counter[BlockId] = Counter()
        """See `losing`."""
        self._confirmed: set[BlockId] | None = set()
        """Blocks synced individually before the first volume sync. Any other block may have been left unsynced by the
        previous process. None after that sync.
        """
        self.published_count = 0
        self.failures = 0
        self.is_failing = False
        """The last sync failed, so new blocks must be synced immediately."""

    def is_synced(self, block: BlockId) -> bool:
        """Return whether a stored block is known to be durable."""
        with self._lock:
            return self._is_synced(block)

    @property
    def is_new(self) -> bool:
        """Whether the previous process may have left unsynced blocks that have not been checked yet."""
        return self._confirmed is not None

    def blocks(self) -> set[BlockId]:
        """Return the stored blocks that are not known to be durable: not synced yet, or affected by a failed sync."""
        with self._lock:
            return set(self._unsynced)

    def waiting(self) -> set[BlockId]:
        """Return the blocks that a successful volume sync starting now would make durable."""
        with self._lock:
            return self._unsynced - self._doubtful

    def doubtful(self) -> set[BlockId]:
        """Return the blocks that a failed sync may have affected, and that must therefore be rewritten."""
        with self._lock:
            return set(self._doubtful)

    def published(self, block: BlockId) -> None:
        with self._lock:
            self._unsynced.add(block)
            self.published_count += 1

    def confirmed(self, block: BlockId) -> None:
        """Mark a block durable after its file and directory were synced."""
        with self._lock:
            self._forget(block)
            if self._confirmed is not None:
                self._confirmed.add(block)

    def synced(self, blocks: Iterable[BlockId]) -> None:
        """Mark `blocks` durable after a volume sync, except those affected by another sync that failed meanwhile."""
        with self._lock:
            self._unsynced.difference_update(set(blocks) - self._doubtful)

    def checked(self) -> None:
        """Record that the blocks left by the previous process have been checked.

        They count as durable from now on, except those that were marked for rewriting.
        """
        with self._lock:
            self._confirmed = None

    def doubt(self, blocks: Iterable[BlockId]) -> None:
        with self._lock:
            self._unsynced.update(blocks)
            self._doubtful.update(blocks)

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """Return a context manager that must surround every sync on the volume.

        If the sync fails, all unsynced blocks are marked for rewriting, because the error may concern any of them.
        """
        try:
            yield
        except OSError as error:
            if error.errno not in NO_DESCRIPTORS:
                with self._lock:
                    self.is_failing = True
                    self.failures += 1
                    self._doubtful.update(self._unsynced)
            raise
        self.is_failing = False

    def gone(self, block: BlockId) -> None:
        """Forget a block that is no longer stored."""
        with self._lock:
            self._forget(block)

    @contextmanager
    def losing(self, block: BlockId) -> Iterator[None]:
        """Return a context manager for removing a corrupt or missing block, which counts as lost if it was unsynced.

        This covers the time until the loss is queued for the namenode. Enter before a sync could skip the block's file,
        and exit once the loss is queued.
        """
        with self._lock:
            if not self._is_synced(block):
                self._lost.add(block)
            self._being_lost[block] += 1
        try:
            yield
        finally:
            with self._lock:
                self._being_lost -= Counter([block])

    def count_lost(self, is_reported: Callable[[BlockId], bool]) -> int:
        """Count the blocks that were lost before they were durable and are not yet reported to the namenode."""
        with self._lock:
            self._lost = {block for block in self._lost if block in self._being_lost or not is_reported(block)}
            return len(self._lost)

    def _is_synced(self, block: BlockId) -> bool:
        return block not in self._unsynced and (self._confirmed is None or block in self._confirmed)

    def _forget(self, block: BlockId) -> None:
        self._unsynced.discard(block)
        self._doubtful.discard(block)
