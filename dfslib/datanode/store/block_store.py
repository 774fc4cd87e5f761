"""The blocks of a volume: open, list, count, delete and quarantine them, and detect missing ones.

block_writer.py creates blocks and describes their files. Methods are thread-safe and block on disk I/O unless they say
otherwise.

Locks: `_names` is held while an entry in blocks/ changes (rename, unlink), which makes check-then-create atomic.
`_tables` guards the in-memory tables. It is never held during blocking I/O, so the event loop may take it. Always take
`_names` before `_tables`.
"""

from __future__ import annotations

import enum
import errno
import logging
import mmap
import os
from array import array
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.datanode.store.block_check import BlockCheck
from dfslib.datanode.store.block_index import DIRECTORIES, BlockIndex, directory_number
from dfslib.datanode.store.listing import Listing
from dfslib.datanode.store.pinned_files import PinnedFiles
from dfslib.datanode.store.unsynced import Unsynced
from dfslib.errors import DfsError, InputOutput, NoSpace, NotFound, Unavailable
from dfslib.model import BlockId, format_block, parse_block
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.shared_syncs import DirectorySync
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import OpenBlock

log = logging.getLogger("dfs.store")

_OPEN_MAX: Final = 256
"""Size of the open-file cache. Leaves enough of the usual 1,024 file descriptors for sockets."""
_ABSENT_DELETIONS_MAX: Final = 10_000
"""How many deletions of absent blocks are remembered. An exiting mount causes dozens, for blocks it never wrote."""


@dataclass(frozen=True)
class Usage:
    """Disk usage in bytes, and the number of blocks. `free` excludes the reserved space."""

    capacity: int
    used: int
    free: int
    blocks: int


class Finding(enum.Enum):
    """A problem that the store has found with a block, such as a corrupt, missing or unexpected file."""

    BAD = "bad"
    """The block is corrupt and was quarantined."""
    MISSING = "missing"
    """A block's file has vanished."""
    UNEXPECTED = "unexpected"
    """A possibly valid block appeared that the namenode may not know: its file was put here externally, or it arrived
    after the order to delete it.
    """
    UNSYNCED = "unsynced"
    """The disk failed before the block was durable."""


class QuarantinedFile(NamedTuple):
    """A block file taken out of service. `path` is in quarantine/, or the original path if the move failed."""

    block: BlockId
    path: Path


class WriteIntent:
    """A block write in progress.

    `cancelled` is set if the block is deleted or the writer gives up. The block must then not be published.
    """

    def __init__(self, block: BlockId) -> None:
        self.block = block
        self.cancelled = False


class BlockStore:
    def __init__(
        self,
        root: Path,
        reserved_bytes: int,
        wall_ns: Callable[[], int],
        disk: Disk,
        executor: Executor,
        *,
        on_finding: Callable[[BlockId, Finding], None] = lambda block, finding: None,
    ) -> None:
        """Open the store: delete temporary files and index the complete blocks.

        `on_finding` is called once per finding, in the thread that made it.
        """
        self.wall_ns = wall_ns
        self.disk: Final = disk
        self.executor: Final = executor
        self.tmp: Final = root / "tmp"
        self._root: Final = root
        self._directories: Final = [root / "blocks" / f"{number:02x}" for number in range(DIRECTORIES)]
        self._quarantine: Final = root / "quarantine"
        self._reserved: Final = reserved_bytes
        self._on_finding = on_finding
        self._names = executor.lock()
        self._tables = executor.lock()
        self._open: OrderedDict[BlockId, OpenBlock] = OrderedDict()
        self._pins: Counter[BlockId] = Counter()
        self._pending_deletes: set[BlockId] = set()
        self._absent_deletions: OrderedDict[BlockId, None] = OrderedDict()
        """Deleted blocks that were absent, oldest first. They may still be in flight to this datanode."""
        self._intents: dict[BlockId, set[WriteIntent]] = {}
        self._removals = 0
        """Counts removals. A file opened concurrently with a removal is not cached, as it may be the removed one."""
        self._listings: list[Listing] = []
        self.unsynced: Final = Unsynced(executor)
        self.unsynced_files: Final = PinnedFiles(executor)
        self._index = BlockIndex()
        for entry in self.tmp.iterdir():
            self._require_unshared(entry)
            entry.unlink()  # never published, so never acknowledged
        for directory in self._directories:
            directory.mkdir(exist_ok=True)
        disk.sync_directory(root / "blocks")
        self._directory_syncs: Final = [DirectorySync(directory, disk, executor) for directory in self._directories]
        for number in range(DIRECTORIES):
            self._index.fill(number, self._scan(number, with_sizes=True))
        self.quarantined: Final[deque[QuarantinedFile]] = deque()
        """Newly quarantined files. `QuarantineRecheck` consumes this queue."""
        for path in sorted(self._quarantine.iterdir()):
            with suppress(ValueError):  # a metadata archive file, or one put there by hand
                self.quarantined.append(QuarantinedFile(parse_block(path.stem), path))

    def _require_unshared(self, temporary: Path) -> None:
        """Raise OSError if deleting a leftover temporary file would free the inode of a stored block.

        A power cut can leave both names of a renamed file on a file system without a journal, with a link count of 1.
        """
        try:
            leftover, stored = temporary.lstat(), self.path(parse_block(temporary.stem)).lstat()
        except (ValueError, FileNotFoundError):
            return
        if os.path.samestat(leftover, stored) and stored.st_nlink == 1:
            reason = "the file system is inconsistent after a crash; unmount it and run fsck on it"
            raise OSError(errno.EIO, reason, str(self._root))

    # Opening

    def path(self, block: BlockId) -> Path:
        return self.directory(block) / format_block(block)

    def directory(self, block: BlockId) -> Path:
        """Return the directory that holds the block's file."""
        return self._directories[directory_number(block)]

    def __contains__(self, block: BlockId) -> bool:
        """Return whether the block is in the in-memory index. Does not block."""
        with self._tables:
            return block in self._index

    def acquire(self, block: BlockId) -> OpenBlock:
        """Open a block and pin it until `release`. Raises NotFound, or BadBlock after quarantining it."""
        opened = self.acquire_if_open(block)
        if opened is not None:
            return opened
        removals = self._removals
        path = self.path(block)
        try:
            opened = OpenBlock(block, path, self.disk)
        except FileNotFoundError:
            self._report_if_missing(block)
            raise NotFound(f"block {format_block(block)} is not on this datanode") from None
        except BadBlock as error:
            self._to_quarantine(block, error, error.inode)
            raise
        except OSError as error:  # too many open files, no permission: the block may be good
            raise InputOutput(f"block {format_block(block)} cannot be opened: {error}") from error
        with self._tables:
            other = self._open.get(block)
            if other is not None:
                opened.close()
                opened = other
            elif removals == self._removals:
                self._open[block] = opened
                opened.cached = True
                self._close_oldest()
            opened.references += 1
            self._pins[block] += 1
        return opened

    def acquire_if_open(self, block: BlockId) -> OpenBlock | None:
        """Pin a block that is already open and intact, without blocking. Otherwise return None."""
        with self._tables:
            opened = self._open.get(block)
            if opened is None:
                return None
            if not opened.is_whole():
                self._forget(block)  # `acquire` will diagnose it
                return None
            self._open.move_to_end(block)
            opened.references += 1
            self._pins[block] += 1
            return opened

    def release(self, opened: OpenBlock) -> None:
        with self._tables:
            opened.references -= 1
            if not opened.references and not opened.cached:
                opened.close()
        self._unpin([opened.block])

    @contextmanager
    def opened(self, block: BlockId) -> Iterator[OpenBlock]:
        """Acquire a block and release it on exit. A BadBlock raised in the body quarantines the block."""
        opened = self.acquire(block)
        try:
            yield opened
        except BadBlock as error:
            self.quarantine(opened, error)
            raise
        finally:
            self.release(opened)

    @contextmanager
    def pinned(self, blocks: set[BlockId]) -> Iterator[None]:
        """Protect these blocks from deletion inside a `with` block, whether or not they are stored here.

        A deletion requested meanwhile is deferred until exit. That deletion is the only disk I/O that this does.
        """
        with self._tables:
            self._pins.update(blocks)
        try:
            yield
        finally:
            self._unpin(blocks)

    def _unpin(self, blocks: set[BlockId] | list[BlockId]) -> None:
        free: list[BlockId] = []
        with self._tables:
            for block in blocks:
                if self._pins[block] > 1:
                    self._pins[block] -= 1
                    continue
                del self._pins[block]
                if block in self._pending_deletes:
                    free.append(block)
        for block in free:
            self._delete(block, only_pending=True)

    def _close_oldest(self) -> None:
        """Close the oldest cached block files until the cache is within its limit. The caller holds `_tables`."""
        for block in list(self._open):
            if len(self._open) <= _OPEN_MAX:
                break
            self._forget(block)

    def _forget(self, block: BlockId) -> None:
        """Evict a block from the open-file cache; its last reader closes it. The caller holds `_tables`."""
        opened = self._open.pop(block, None)
        if opened is not None:
            opened.cached = False
            if not opened.references:
                opened.close()

    # Removing

    def delete(self, block: BlockId) -> bool:
        """Delete a block, deferring the deletion while it is pinned. Return False if it is not stored here.

        The deletion is not synced: a file that reappears after a power cut is reported and deleted again.
        """
        return self._delete(block, only_pending=False)

    def _delete(self, block: BlockId, *, only_pending: bool) -> bool:
        """Delete a block's file, unless it is pinned.

        With `only_pending`, do so only if a deferred deletion is still pending.
        """
        with self._names:
            path = self.path(block)
            with self._tables:
                if only_pending and (block not in self._pending_deletes or self._pins[block]):
                    return False
                for intent in self._intents.get(block, ()):
                    intent.cancelled = True
                if self._pins[block] and path.exists():
                    self._pending_deletes.add(block)
                    return True
                self._pins.pop(block, None)  # drop a zero count
                self._pending_deletes.discard(block)
                self._removals += 1
                self._forget(block)
            try:
                path.unlink()
                found = True
            except FileNotFoundError:
                found = False
            with self._tables:
                self._index.remove(block)
                if not found:
                    self._absent_deletions[block] = None
                    if len(self._absent_deletions) > _ABSENT_DELETIONS_MAX:
                        self._absent_deletions.popitem(last=False)
            self.unsynced.gone(block)
            return found

    def quarantine(self, opened: OpenBlock | BlockCheck, error: BadBlock) -> None:
        """Take an open block that failed verification out of service. Its file is kept for inspection."""
        self._to_quarantine(opened.block, error, opened.inode())

    def give_up(self, block: BlockId, error: DfsError) -> None:
        """Quarantine a block that cannot be made durable. Its data may survive only in the page cache."""
        self._to_quarantine(block, error, None, Finding.UNSYNCED)

    def _to_quarantine(
        self, block: BlockId, error: BadBlock | DfsError, inode: int | None, finding: Finding = Finding.BAD
    ) -> None:
        path = self.path(block)
        kept = self._quarantine / f"{format_block(block)}.{self.wall_ns()}"
        with ExitStack() as until_noted:
            with self._names:
                with self._tables:
                    self._removals += 1
                    self._forget(block)
                try:
                    if inode is not None and path.stat().st_ino != inode:
                        return  # already replaced by a good replica
                    until_noted.enter_context(self.unsynced.losing(block))
                    path = path.rename(kept)
                    # Otherwise a power cut could restore the bad file, which would then count as a valid replica.
                    self.disk.sync_directory(self._quarantine)
                    self._sync_names(block)
                except FileNotFoundError:
                    return  # another reader quarantined it first
                except OSError as failure:
                    # Still stop serving it, and report the loss.
                    log.error(event("bad block cannot be moved", block=format_block(block), reason=failure))  # noqa: TRY400
                with self._tables:
                    self._index.remove(block)
                self.unsynced.gone(block)
            log.error(event(f"{finding.value} block quarantined", block=format_block(block), reason=error, kept=path))
            self._on_finding(block, finding)
        self.quarantined.append(QuarantinedFile(block, path))

    def _report_if_missing(self, block: BlockId) -> None:
        """Report a block as missing if it is indexed but its file is gone."""
        with ExitStack() as until_noted:
            with self._names:  # excludes concurrent deletion and publication
                if self.path(block).exists():
                    return
                with self._tables:
                    if not self._index.remove(block):
                        return
                    self._pending_deletes.discard(block)
                    self._forget(block)
                until_noted.enter_context(self.unsynced.losing(block))
                self.unsynced.gone(block)
            log.error(event("block has vanished", block=format_block(block), path=self.path(block)))
            self._on_finding(block, Finding.MISSING)

    def _adopt(self, block: BlockId) -> None:
        """Index a block file that is not yet known, and report it as unexpected."""
        with self._names:
            try:
                size = self.path(block).stat().st_size
            except FileNotFoundError:
                return  # deleted since
            with self._tables:
                if not self._index.add(block, size):
                    return  # published since
        log.warning(event("unexpected block", block=format_block(block), path=self.path(block)))
        self._on_finding(block, Finding.UNEXPECTED)

    def compare(self, number: int) -> list[BlockId]:
        """Compare directory `number` with the index, reporting missing and unexpected blocks.

        Return the blocks found on disk, sorted.
        """
        try:
            found = {block for block, _ in self._scan(number, with_sizes=False)}
        except FileNotFoundError:
            self._make_directory(number)
            found = set()
        with self._tables:
            known = self._index.in_directory(number)
        for block in known:
            if block not in found:
                self._report_if_missing(block)
        for block in found.difference(known):
            self._adopt(block)
        return sorted(found)

    @contextmanager
    def checking(self, block: BlockId, buffer: mmap.mmap) -> Iterator[BlockCheck]:
        """Open a block's file for full verification, bypassing the open-file cache.

        Raises NotFound. A BadBlock raised here or in the body quarantines the block. A concurrent deletion does not
        interrupt the check.
        """
        try:
            check = BlockCheck(block, self.path(block), buffer)
        except FileNotFoundError:
            self._report_if_missing(block)
            raise NotFound(f"block {format_block(block)} is not on this datanode") from None
        except BadBlock as error:
            self._to_quarantine(block, error, error.inode)
            raise
        except OSError as error:
            raise InputOutput(f"block {format_block(block)} cannot be opened: {error}") from error
        try:
            yield check
        except BadBlock as error:
            self.quarantine(check, error)
            raise
        finally:
            check.close()

    # Creating (called by block_writer)

    def require_space(self, size: int) -> None:
        """Raise NoSpace unless `size` more bytes fit on the disk without using the reserved space."""
        free = self._free(self.disk.space(self._root))
        if free <= 0 or free < size:
            raise NoSpace(f"not enough disk space: the datanode has {max(0, free)} bytes left for blocks")

    def require_metadata_space(self, size: int) -> None:
        """Raise NoSpace unless `size` bytes of metadata archive fit.

        They may use half of the reserved space, so that a full cluster can still archive its metadata.
        """
        space = self.disk.space(self._root)
        if space.f_flag & os.ST_RDONLY or self._free(space) + self._reserved // 2 < max(1, size):
            raise NoSpace("the datanode has no space left for metadata")

    @contextmanager
    def writing(self, block: BlockId) -> Iterator[WriteIntent]:
        """Register a block write for the duration of a `with` block, and yield its `WriteIntent`.

        The write is cancelled if the block is deleted meanwhile, or if the `with` block raises an exception.
        """
        intent = WriteIntent(block)
        with self._tables:
            self._intents.setdefault(block, set()).add(intent)
        try:
            yield intent
        except BaseException:
            intent.cancelled = True
            raise
        finally:
            with self._tables:
                self._intents[block].discard(intent)
                if not self._intents[block]:
                    del self._intents[block]

    def publish(
        self, block: BlockId, temporary: Path, size: int, intent: WriteIntent | None = None, *, over_unsynced: bool
    ) -> int | None:
        """Make a block visible by renaming its complete temporary file of `size` bytes to its final name.

        Return a sequence number for the directory change, which `confirm` needs to make the rename durable.

        Return None if the block already exists. With `over_unsynced`, an existing file that is not known to be durable
        is replaced instead. Raises Unavailable if the intent was cancelled.
        """
        with self._names:
            if intent is not None and intent.cancelled:
                raise Unavailable(f"block {format_block(block)} was deleted while it was being stored")
            path = self.path(block)
            if path.exists() and not (over_unsynced and not self.unsynced.is_synced(block)):
                return None
            if not path.parent.exists():  # the directory was deleted by hand
                self._make_directory(directory_number(block))
            temporary.rename(path)
            change = self._sync_of(block).changed()
            with self._tables:
                if self._index.remove(block):  # its old file vanished or was just replaced
                    self._removals += 1
                    self._forget(block)
                self._index.add(block, size)
                for listing in self._listings:
                    listing.recent.add(block)
                is_late = block in self._absent_deletions
                self._absent_deletions.pop(block, None)
            self.unsynced.published(block)
        if is_late:
            self._on_finding(block, Finding.UNEXPECTED)
        return change

    def confirm(self, block: BlockId, inode: int, change: int, *, was_here: bool) -> None:
        """Make a new block durable by syncing its directory. The block's file must already be synced and renamed.

        `change` is the number that `publish` returned. On failure, raise OSError and remove the block, unless
        `was_here` says that it replaced an unsynced replica.
        """
        try:
            with self.unsynced.syncing():
                self._sync_of(block).sync(change)
        except OSError:
            if not was_here:
                self._withdraw(block, inode)
            raise
        self.unsynced.confirmed(block)

    def _withdraw(self, block: BlockId, inode: int) -> None:
        """Remove a published but unacknowledged block whose directory sync failed."""
        path = self.path(block)
        with self._names:
            try:
                if path.stat().st_ino != inode:
                    return  # another writer replaced the file and is responsible for it
                path.unlink()
                self.unsynced.gone(block)
            except FileNotFoundError:
                return
            except OSError as error:
                # It stays in the unsynced set, so it is never acknowledged.
                log.error(event("unsynced block cannot be removed", block=format_block(block), reason=error))  # noqa: TRY400
            with self._tables:
                self._removals += 1
                self._forget(block)
                self._index.remove(block)
        self._on_finding(block, Finding.UNSYNCED)  # a block report may already have listed it

    def keep(self, block: BlockId) -> None:
        """Cancel the deferred deletion of a block that is needed again."""
        with self._tables:
            self._pending_deletes.discard(block)

    def recent(self, since_ns: int) -> list[BlockId]:
        """Return the blocks whose files were modified at or after `since_ns` (Unix time in nanoseconds)."""
        found: list[BlockId] = []
        for number in range(DIRECTORIES):
            for block, _ in self._scan(number, with_sizes=False):
                try:
                    if self.path(block).stat().st_mtime_ns >= since_ns:
                        found.append(block)
                except FileNotFoundError:
                    continue  # deleted during the scan
        return found

    @property
    def must_sync_writes(self) -> bool:
        """Whether a new block must be synced as it is written, because a later sync could not confirm it."""
        return self.unsynced.is_failing or self.unsynced_files.is_exhausted

    def sync_each(self, blocks: Iterable[BlockId]) -> None:
        """Fsync the files of these blocks, then their directories. Deleted blocks are skipped. Raises OSError."""
        directories: dict[int, BlockId] = {}
        for block in blocks:
            try:
                fd = os.open(self.path(block), os.O_RDONLY | os.O_CLOEXEC)
            except FileNotFoundError:
                self._report_if_missing(block)
                continue
            try:
                self.disk.sync_file(fd)
            finally:
                os.close(fd)
            directories[directory_number(block)] = block
        for block in directories.values():
            self._sync_names(block)

    def _sync_of(self, block: BlockId) -> DirectorySync:
        return self._directory_syncs[directory_number(block)]

    def _sync_names(self, block: BlockId) -> None:
        """Make the latest change to the block's directory durable."""
        names = self._sync_of(block)
        names.sync(names.changed())

    def _make_directory(self, number: int) -> None:
        (self._root / "blocks").mkdir(exist_ok=True)  # never the root: its disk may be gone
        self._directories[number].mkdir(exist_ok=True)
        self.disk.sync_directory(self._root / "blocks")

    # Counting and listing

    def usage(self) -> Usage:
        """Return the current usage. Does not block."""
        space = self.disk.space(self._root)
        index = self._index
        return Usage(space.f_blocks * space.f_frsize, index.used_bytes, max(0, self._free(space)), index.count)

    def _free(self, space: os.statvfs_result) -> int:
        """Return the bytes available for blocks; 0 if the file system is read-only, as it may be after errors."""
        return 0 if space.f_flag & os.ST_RDONLY else space.f_bavail * space.f_frsize - self._reserved

    def start_listing(self) -> Listing:
        """Start a sorted, paged listing of all blocks that are not awaiting deletion.

        Blocks that are stored between this call and `end_listing` also appear in the pages read afterwards.
        """
        listing = Listing()
        with self._tables:
            self._listings.append(listing)
        try:
            found = array("Q")
            for number in range(DIRECTORIES):
                found.extend(self.compare(number))
            with self._tables:
                doomed = set(self._pending_deletes)
            listing.found = array("Q", sorted(block for block in found if block not in doomed))
        except BaseException:
            self.end_listing(listing)
            raise
        return listing

    def end_listing(self, listing: Listing) -> None:
        """Stop adding new blocks to a listing. Does not block."""
        with self._tables:
            self._listings.remove(listing)

    def close(self) -> None:
        """Close the cached open files."""
        self.unsynced_files.keep_only(set)
        with self._tables:
            for block in list(self._open):
                self._forget(block)

    def _scan(self, number: int, *, with_sizes: bool) -> Iterator[tuple[BlockId, int]]:
        with os.scandir(self._directories[number]) as entries:
            for entry in entries:
                try:
                    block = parse_block(entry.name)
                    size = entry.stat(follow_symlinks=False).st_size if with_sizes else 0
                except ValueError:
                    log.warning(event("not a block", path=entry.path, action="ignored"))
                    continue
                except FileNotFoundError:
                    continue  # deleted during the scan
                if directory_number(block) != number:
                    log.warning(event("block in a wrong directory", path=entry.path, action="ignored"))
                    continue
                yield block, size
