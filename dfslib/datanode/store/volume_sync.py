"""All blocks of a volume on disk, also those that came without a sync; and what to do where the disk fails at that.

The kernel tells once that something could not be written, not of which file, and takes it for written from then on:
what is read comes from memory, and the next sync succeeds for nothing. So after a sync that failed, each block that it
was to make durable is written anew from what the memory has, to a file of its own that is synced for itself. What
cannot be written for a minute is given up: it goes to the quarantine, and the namenode is told that it is lost here.

A host that loses its power may leave an unsynced block with its name and without its bytes. So the first sync of the
next process reads those that came last: else it would vouch for them.

One syncfs(2) covers all blocks. On a file system that may ignore it, such as FUSE, each block's file is synced instead.

    sync-failed     there while blocks are to be written anew, for a process that comes after this one
    unsynced-since  nanoseconds since the epoch: older blocks are on disk; a stop with all on disk removes it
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
from dfslib.datanode.store.block_writer import write_anew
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
"""So long a disk has time to work again, as one behind a network does: meanwhile the memory has the blocks."""
_TURN_S: Final = 30.0
"""Whoever waits longer for its turn keeps a thread that others need."""
_RECENT_NS: Final = 3600 * 10**9
"""What an earlier process wrote longer ago than this has been written by the kernel, which begins after 30 s."""
NOTE_EVERY_S: Final = 5.0
"""How often `note_synced` is called. After a crash, the blocks of about three such periods are read again."""
_NAMED_WITHIN_NS: Final = 10 * 10**9
"""A block's file has the time of its last write, and gets its name later."""


class _Moment(NamedTuple):
    """`published`: how many blocks this process had got by then."""

    wall_ns: int
    published: int
    unsynced: set[BlockId]


class VolumeSync:
    """For any thread; whoever comes while a sync is under way waits for the next one."""

    def __init__(
        self,
        store: BlockStore,
        root: Path,
        clock: Clock,
        executor: Executor,
        *,
        is_told: Callable[[BlockId], bool] = lambda block: True,
    ) -> None:
        """`root` is the volume's. `is_told`: whether the namenode knows that a block is lost. Raises OSError."""
        self._store = store
        self._unsynced = store.unsynced
        self._is_told = is_told
        self._monotonic = clock.monotonic_s
        self._turn = executor.lock()
        self._filesystem = FilesystemSync(store.tmp, store.disk)
        self._mark = root / "sync-failed"
        self._wall_ns = clock.wall_ns
        self._opened_ns = clock.wall_ns()
        self._failing_since_s: float | None = None
        self._since = root / "unsynced-since"
        self._left_since_ns = _read_time(self._since, self._opened_ns - _RECENT_NS)
        """From when on the process before this one may have left unsynced blocks; None where it has left none."""
        self._next = self._now()
        """To be noted once its blocks are on disk."""
        self._noted: int | None = 0
        """`published` of what was noted last; None while that fails."""
        if self._left_since_ns is None:
            self._write_since(self._next)

    def sync(self) -> None:
        """Make every block durable that was published before. Raises InputOutput where that fails, and as long as the
        namenode has not been told of what is lost by that, since it would take it for durable; Unavailable where others
        keep the disk busy for long."""
        if not self._turn.acquire(timeout=_TURN_S):
            raise Unavailable("the datanode's disk is still busy with another sync")
        try:
            if self._unsynced.is_new or self._unsynced.waiting():
                self._sync_all()
            if doubtful := self._unsynced.doubtful():
                self._note()
                self._write_anew(doubtful)
            self._failing_since_s = None
            self._mark.unlink(missing_ok=True)
            if count := self._unsynced.count_lost(self._is_told):
                raise InputOutput(f"{count} blocks were lost here before they were on disk")
        except OSError as error:
            raise InputOutput(f"the datanode's disk failed: {error}") from error
        finally:
            self._turn.release()

    def note_synced(self) -> None:
        """Write down the time of an earlier call, once all blocks of then are on disk. For one thread at a time."""
        if not self._unsynced.is_new and all(map(self._unsynced.is_synced, self._next.unsynced)):
            if self._next.published != self._noted:
                self._write_since(self._next)
            self._next = self._now()

    def close(self) -> None:
        """Nothing writes blocks any more. Does nothing the second time."""
        self._filesystem.close()
        if not self._unsynced.blocks() and not self._unsynced.is_new:
            with suppress(OSError):  # then the next process reads some blocks for nothing
                self._since.unlink()

    def _now(self) -> _Moment:
        return _Moment(self._wall_ns(), self._unsynced.published_count, self._unsynced.blocks())

    def _write_since(self, moment: _Moment) -> None:
        try:
            self._store.disk.replace_file(self._since, b"%d\n" % moment.wall_ns)
            self._noted = moment.published
        except OSError as error:  # the disk is full or fails, and blocks are still to be served
            if self._noted is not None:
                log.warning(event("what is synced cannot be noted", path=self._since, reason=error))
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
            log.error(event("sync failed", reason=error, unsynced=len(blocks), action="written anew"))  # noqa: TRY400
        if self._unsynced.is_new:
            doubts_ns = [self._opened_ns - _RECENT_NS] if failed_before or failed else []
            if self._left_since_ns is not None:
                doubts_ns.append(self._left_since_ns - _NAMED_WITHIN_NS)
            if doubts_ns:
                self._unsynced.doubt(self._not_on_disk(min(doubts_ns)))
        self._unsynced.checked()

    def _sync_blocks(self, blocks: set[BlockId]) -> None:
        """Make these durable, and those that the previous process left unsynced. Raises OSError."""
        if self._filesystem.is_effective:
            self._filesystem.sync()
            return
        if self._unsynced.is_new and self._left_since_ns is not None:
            blocks = blocks.union(self._store.recent(self._left_since_ns - _NAMED_WITHIN_NS))
        self._store.sync_each(blocks)

    def _note(self) -> None:
        """Where it cannot be, the disk takes no writes, and the next process finds that out by itself."""
        try:
            self._mark.touch()
        except OSError as error:
            log.warning(event("failed sync cannot be noted", path=self._mark, reason=error))

    def _not_on_disk(self, since_ns: int) -> list[BlockId]:
        """Blocks that were written since then, and that the disk does not have as they should be."""
        buffer = new_buffer()
        recent = self._store.recent(since_ns)
        return [block for block in recent if not _is_on_disk(block, self._store.path(block), buffer)]

    def _write_anew(self, blocks: Iterable[BlockId]) -> None:
        """Raises InputOutput where some cannot be."""
        failures: dict[BlockId, DfsError] = {}
        done = 0
        for block in blocks:
            try:
                self._write_one_anew(block)
                done += 1
            except NotFound:
                self._unsynced.gone(block)  # deleted; or found bad, of which the namenode is told
            except DfsError as error:
                if block in self._store:
                    failures[block] = error
        if done:
            log.warning(event("unsynced blocks written anew", count=done))
        if not failures:
            return
        now_s = self._monotonic()
        since_s = self._failing_since_s = now_s if self._failing_since_s is None else self._failing_since_s
        if now_s - since_s >= GIVE_UP_S:
            for block, failure in failures.items():
                if not (isinstance(cause := failure.__cause__, OSError) and cause.errno in NO_DESCRIPTORS):
                    self._store.give_up(block, failure)
        last = next(reversed(failures.values()))
        raise InputOutput(f"the datanode's disk failed, and {len(failures)} blocks are not on it: {last}")

    def _write_one_anew(self, block: BlockId) -> None:
        with self._store.writing(block) as intent:
            try:
                with self._store.opened(block) as opened:
                    write_anew(self._store, opened, intent)
            except BadBlock as error:
                raise NotFound(f"block {format_block(block)} is bad: {error}") from error


def _read_time(path: Path, where_damaged_ns: int) -> int | None:
    """None without the file."""
    try:
        return int(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValueError):
        return where_damaged_ns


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
