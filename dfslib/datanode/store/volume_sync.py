"""Make all blocks of a volume durable, including those written without a sync, and recover from failed syncs.

The kernel reports a write error once, without naming the file, and then treats the pages as clean: reads come from
memory and the next sync succeeds. So after a failed sync, every affected block is rewritten from the page cache to a
new file with its own fsync. A block that cannot be rewritten for a minute is quarantined and reported as lost. Until it
is reported, `sync` fails.

After a power cut, an unsynced block may exist without its data. So the first sync of a new process verifies the most
recent blocks before it declares them durable.

A few blocks are synced one by one, with their directories. Many are synced with one syncfs(2), which also waits for
whatever other programs have written to the file system. It uses a descriptor that stays open, because errors are
reported once per open file description. It is always used on ext4 without a journal, where nothing else writes the
allocation bitmaps.

If syncfs(2) may do nothing (FUSE) or hide errors (overlayfs, older kernels), every block is synced by itself, and its
file stays open until then. When too many are open, new blocks are synced as they are written.

Files in the volume's root:

 sync-failed     exists while blocks need rewriting, for the benefit of the next process
 unsynced-since  Unix time in nanoseconds; older blocks are durable. Removed by a stop with everything synced.
"""

from __future__ import annotations

import logging
import mmap
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.datanode.store.block_check import BlockCheck, new_buffer
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.block_writer import rewrite_block
from dfslib.errors import DfsError, InputOutput, NotFound, Unavailable
from dfslib.model import BlockId, format_block
from dfslib.runtime.clocks import Clock
from dfslib.runtime.disk import NO_DESCRIPTORS
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.shared_syncs import FilesystemSync
from dfslib.transfer.block_file import BadBlock

log = logging.getLogger("dfs.store")

GIVE_UP_S: Final = 60.0
"""How long a disk, such as a network disk, may take to recover. Meanwhile the blocks are in the page cache."""
_LOCK_TIMEOUT_S: Final = 30.0
"""Maximum wait for another sync, since each waiter occupies a disk thread."""
_RECENT_NS: Final = 3600 * 10**9
"""Older data is assumed to be on disk: the kernel starts writeback after 30 s."""
NOTE_EVERY_S: Final = 5.0
"""Interval between calls of `note_synced`. After a crash, about three intervals' worth of blocks is verified."""
_NAMED_WITHIN_NS: Final = 10 * 10**9
"""Margin between a block file's mtime, which is that of its last write, and its later rename."""


class _Moment(NamedTuple):
    """A snapshot of which blocks were unsynced at one time.

    `published` is the number of blocks that this process had stored by then.
    """

    wall_ns: int
    published: int
    unsynced: set[BlockId]


class VolumeSync:
    """Syncs a volume. Thread-safe; a caller that arrives during a sync waits and then runs the next one."""

    def __init__(
        self,
        store: BlockStore,
        root: Path,
        clock: Clock,
        executor: Executor,
        *,
        is_reported: Callable[[BlockId], bool] = lambda block: True,
    ) -> None:
        """Prepare to sync the volume in the directory `root`. Raises OSError.

        `is_reported(block)` returns False while the loss of that block is not yet reported to the namenode.
        """
        self._store = store
        self._unsynced = store.unsynced
        self._is_reported = is_reported
        self._monotonic = clock.monotonic_s
        self._lock = executor.lock()
        self._filesystem = FilesystemSync(store.tmp, store.disk)
        store.unsynced_files.keeps_all = not self._filesystem.reports_errors
        self._mark = root / "sync-failed"
        self._wall_ns = clock.wall_ns
        self._opened_ns = clock.wall_ns()
        self._failing_since_s: float | None = None
        self._since = root / "unsynced-since"
        self._left_since_ns = _read_time(self._since, self._opened_ns - _RECENT_NS)
        """The time from which the previous process may have left unsynced blocks, or None if it left none."""
        self._next = self._now()
        """The moment to record once its blocks are durable."""
        self._noted: int | None = 0
        """`published` of the last recorded moment, or None while recording fails."""
        if self._left_since_ns is None:
            self._write_since(self._next)

    def sync(self) -> None:
        """Make all previously published blocks durable.

        Raises InputOutput on failure, and for as long as the loss of an unsynced block is unreported, since the
        namenode would consider that block durable. Raises Unavailable if another sync takes too long.
        """
        if not self._lock.acquire(timeout=_LOCK_TIMEOUT_S):
            raise Unavailable("the datanode's disk is still busy with another sync")
        try:
            if self._unsynced.is_new or self._unsynced.waiting():
                self._sync_all()
            if doubtful := self._unsynced.doubtful():
                self._mark_failed()
                self._rewrite(doubtful)
            self._failing_since_s = None
            self._mark.unlink(missing_ok=True)
            if count := self._unsynced.count_lost(self._is_reported):
                raise InputOutput(f"{count} blocks were lost on this datanode before they were synced to disk")
        except OSError as error:
            raise InputOutput(f"the datanode's disk failed: {error}") from error
        finally:
            self._lock.release()
            self._store.unsynced_files.keep_only(self._unsynced.waiting)

    def note_synced(self) -> None:
        """Advance the timestamp in the `unsynced-since` file, before which all blocks are known to be durable.

        Each call notes the blocks that are unsynced now. Once all of those are durable, a later call writes the time at
        which they were noted. It also closes the files of unsynced blocks that were deleted. Not thread-safe.
        """
        self._store.unsynced_files.keep_only(self._unsynced.waiting)
        if not self._unsynced.is_new and all(map(self._unsynced.is_synced, self._next.unsynced)):
            if self._next.published != self._noted:
                self._write_since(self._next)
            self._next = self._now()

    def close(self) -> None:
        """Release the volume once all writers have stopped. Idempotent."""
        self._filesystem.close()
        if not self._unsynced.blocks() and not self._unsynced.is_new:
            with suppress(OSError):  # the next process merely verifies some blocks needlessly
                self._since.unlink()

    def _now(self) -> _Moment:
        return _Moment(self._wall_ns(), self._unsynced.published_count, self._unsynced.blocks())

    def _write_since(self, moment: _Moment) -> None:
        try:
            self._store.disk.replace_file(self._since, b"%d\n" % moment.wall_ns)
            self._noted = moment.published
        except OSError as error:  # a full or failing disk must still serve its blocks
            if self._noted is not None:
                log.warning(event("cannot record sync progress", path=self._since, reason=error))
            self._noted = None

    def _sync_all(self) -> None:
        blocks = self._unsynced.waiting()
        failed_before = self._unsynced.is_new and self._mark.exists()
        failed = False
        try:
            with self._unsynced.syncing():
                self._sync_blocks(blocks)
            self._unsynced.synced(blocks)
        except OSError as error:
            if error.errno in NO_DESCRIPTORS:
                raise
            failed = True
            log.error(event("sync failed", reason=error, unsynced=len(blocks), action="rewriting"))  # noqa: TRY400
        if self._unsynced.is_new:
            doubts_ns = [self._opened_ns - _RECENT_NS] if failed_before or failed else []
            if self._left_since_ns is not None:
                doubts_ns.append(self._left_since_ns - _NAMED_WITHIN_NS)
            if doubts_ns:
                self._unsynced.doubt(self._not_on_disk(min(doubts_ns)))
        self._unsynced.checked()

    def _sync_blocks(self, blocks: set[BlockId]) -> None:
        """Make `blocks` durable, along with any blocks that the previous process left unsynced. Raises OSError."""
        are_few = not self._unsynced.is_new and self._store.unsynced_files.has_all(blocks)
        if self._filesystem.reports_errors and (self._filesystem.is_required or not are_few):
            self._filesystem.sync()
            return
        if self._unsynced.is_new and self._left_since_ns is not None:
            blocks = blocks.union(self._store.recent(self._left_since_ns - _NAMED_WITHIN_NS))
        self._store.sync_each(blocks)
        if self._filesystem.is_effective and self._filesystem.is_required:
            self._filesystem.sync()

    def _mark_failed(self) -> None:
        """Create the sync-failed marker. If the disk rejects that, the next process will see it fail too."""
        try:
            self._mark.touch()
        except OSError as error:
            log.warning(event("cannot record the failed sync", path=self._mark, reason=error))

    def _not_on_disk(self, since_ns: int) -> list[BlockId]:
        """Return the blocks modified since `since_ns` that fail verification when read directly from disk."""
        buffer = new_buffer()
        recent = self._store.recent(since_ns)
        return [block for block in recent if not _is_on_disk(block, self._store.path(block), buffer)]

    def _rewrite(self, blocks: Iterable[BlockId]) -> None:
        """Rewrite doubtful blocks, giving up on them after GIVE_UP_S. Raises InputOutput if any cannot be written."""
        failures: dict[BlockId, DfsError] = {}
        done = 0
        for block in blocks:
            try:
                self._rewrite_one(block)
                done += 1
            except NotFound:
                self._unsynced.gone(block)  # deleted, or corrupt and reported as such
            except DfsError as error:
                if block in self._store:
                    failures[block] = error
        if done:
            log.warning(event("unsynced blocks rewritten", count=done))
        if not failures:
            return
        now_s = self._monotonic()
        since_s = self._failing_since_s = now_s if self._failing_since_s is None else self._failing_since_s
        if now_s - since_s >= GIVE_UP_S:
            for block, failure in failures.items():
                if not (isinstance(cause := failure.__cause__, OSError) and cause.errno in NO_DESCRIPTORS):
                    self._store.give_up(block, failure)
        last = next(reversed(failures.values()))
        raise InputOutput(f"the datanode's disk failed, and {len(failures)} blocks could not be made durable: {last}")

    def _rewrite_one(self, block: BlockId) -> None:
        with self._store.writing(block) as intent:
            try:
                with self._store.opened(block) as opened:
                    rewrite_block(self._store, opened, intent)
            except BadBlock as error:
                raise NotFound(f"block {format_block(block)} is bad: {error}") from error


def _read_time(path: Path, fallback_ns: int) -> int | None:
    """Read a timestamp file. Return None if it is missing, and `fallback_ns` if it is unreadable."""
    try:
        return int(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValueError):
        return fallback_ns


def _is_on_disk(block: BlockId, path: Path, buffer: mmap.mmap) -> bool:
    try:
        check = BlockCheck(block, path, buffer)
    except FileNotFoundError:
        return True  # deleted since
    except (BadBlock, InputOutput, OSError):
        return False
    try:
        while check.next():
            pass
    except (BadBlock, InputOutput):
        return False
    finally:
        check.close()
    return True
