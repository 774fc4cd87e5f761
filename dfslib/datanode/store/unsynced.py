"""Which blocks of a volume are not known to be on disk, and what a sync that fails means for them. Knows no files.

published --its file and its name synced, or a sync of the whole volume--> synced
    | any sync on the volume fails: doubtful, and no sync makes it durable any more, since the kernel takes for
    v written what it could not write
doubtful --written anew (volume_sync.py)--> synced
    | found bad, vanished, given up
    v
lost, until the namenode has been told
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from dfslib.model import BlockId
from dfslib.runtime.disk import NO_DESCRIPTORS
from dfslib.runtime.executor import Executor


class Unsynced:
    """For any thread; never waits for the disk."""

    def __init__(self, executor: Executor) -> None:
        self._lock = executor.lock()
        self._unsynced: set[BlockId] = set()
        self._doubtful: set[BlockId] = set()
        self._lost: set[BlockId] = set()
        self._being_lost: Counter[BlockId] = Counter()
        """See `losing`."""
        self._confirmed: set[BlockId] | None = set()
        """Until a sync of the volume: the blocks that are known to be on disk all the same, whatever a process before
        this one has left. None after that."""
        self.published_count = 0
        self.failures = 0
        self.is_failing = False
        """A sync has failed and none has succeeded since: what comes is to be synced at once."""

    def is_synced(self, block: BlockId) -> bool:
        """Whether a block that is here is known to be on disk."""
        with self._lock:
            return self._is_synced(block)

    @property
    def is_new(self) -> bool:
        """Whether what a process before this one has left may not be on disk."""
        return self._confirmed is not None

    def blocks(self) -> set[BlockId]:
        """All that this process has got, or doubts, and that are not known to be on disk."""
        with self._lock:
            return set(self._unsynced)

    def waiting(self) -> set[BlockId]:
        """Blocks that are on disk once a sync of the volume has succeeded that begins now."""
        with self._lock:
            return self._unsynced - self._doubtful

    def doubtful(self) -> set[BlockId]:
        """Blocks that are to be written anew."""
        with self._lock:
            return set(self._doubtful)

    def published(self, block: BlockId) -> None:
        with self._lock:
            self._unsynced.add(block)
            self.published_count += 1

    def confirmed(self, block: BlockId) -> None:
        """Its own file and name have been synced."""
        with self._lock:
            self._forget(block)
            if self._confirmed is not None:
                self._confirmed.add(block)

    def synced(self, blocks: Iterable[BlockId]) -> None:
        """A sync of the volume has succeeded that began when these were `waiting`: but for those in doubt since."""
        with self._lock:
            self._unsynced.difference_update(set(blocks) - self._doubtful)

    def checked(self) -> None:
        """What a process before this one has left is on disk, but for what is in doubt."""
        with self._lock:
            self._confirmed = None

    def doubt(self, blocks: Iterable[BlockId]) -> None:
        with self._lock:
            self._unsynced.update(blocks)
            self._doubtful.update(blocks)

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """Around a sync of whatever is on the volume: one that fails may be one of all that waits."""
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
        """It is not here any more."""
        with self._lock:
            self._forget(block)

    @contextmanager
    def losing(self, block: BlockId) -> Iterator[None]:
        """For a block that somebody may count on: from before a sync can miss its file until its loss is noted."""
        with self._lock:
            if not self._is_synced(block):
                self._lost.add(block)
            self._being_lost[block] += 1
        try:
            yield
        finally:
            with self._lock:
                self._being_lost -= Counter([block])

    def count_lost(self, is_told: Callable[[BlockId], bool]) -> int:
        """How many were lost before they were known to be on disk, but for those of which the namenode was told."""
        with self._lock:
            self._lost = {block for block in self._lost if block in self._being_lost or not is_told(block)}
            return len(self._lost)

    def _is_synced(self, block: BlockId) -> bool:
        return block not in self._unsynced and (self._confirmed is None or block in self._confirmed)

    def _forget(self, block: BlockId) -> None:
        self._unsynced.discard(block)
        self._doubtful.discard(block)
