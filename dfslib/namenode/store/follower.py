"""The store of a follower: it applies the leader's commits, so both have the same keys, numbers and hash chain."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, TypeVar

import lmdb

from dfslib.errors import InputOutput, Unavailable
from dfslib.namenode.store.applier import DISK_ERRORS, Applier
from dfslib.namenode.store.environment import DATA, LOCKS, Syncs, own_folder, remove_any_log
from dfslib.namenode.store.lmdb_file import reading
from dfslib.namenode.store.replay import read_any_log
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.tree.transactions.engine import CHECKSUMS, DamagedMetadata, ReadTxn, Writes
from dfslib.tree.transactions.hash_chain import Recorder
from dfslib.tree.transactions.history import UNKNOWN_TIMELINE, History, Relation, relate, relate_unknown

T = TypeVar("T")

_DAMAGE: Final = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError, DamagedMetadata)


class FollowerStore:
    """A follower's thread-safe metadata store, to which the leader's commits are applied.

    The constructor locks the folder. It raises Unavailable if another process holds the lock, or OSError.
    """

    def __init__(self, path: Path, disk: Disk, executor: Executor, syncs: Syncs = Syncs.ALL) -> None:
        self._syncs = syncs
        self._path = path
        self._disk = disk
        self._executor = executor
        self._folder_lock = own_folder(path)
        self._lock = executor.lock()
        self._applier: Applier
        self.is_open = False
        self._failure = ""
        self._is_broken = False
        """The disk or the store has failed. A commit that was merely refused does not count."""

    def open(self) -> None:
        """Open or create the store. Raises InputOutput or OSError."""
        with self._lock:
            self._open()

    @property
    def history(self) -> History:
        """The store's history up to the last applied commit. It remains available after `close`."""
        return self._applier.recorder.history

    @property
    def doubts(self) -> int:
        """The number of digest mismatches with the leader. After each, this store should be checked for damage."""
        return self._applier.recorder.doubts

    @property
    def durable(self) -> int:
        """The last commit that survives a power cut."""
        return self._applier.durable

    def apply(self, number: int, writes: Writes) -> None:
        """Apply the next commit. Other processes see it after `flush`.

        Raises InputOutput if it does not follow the last one or the disk fails, and DamagedMetadata if this store is
        damaged; no commit is accepted after either. Raises Unavailable if the store is closed.
        """
        with self._writing(f"cannot apply commit {number}") as applier:
            commit = applier.prepare_logged(number, writes)
            # Only a checksum protects the count of commits that share one LMDB transaction.
            if commit.can_stay_in_memory and applier.read(_has_checksums):
                applier.apply(commit)
            else:
                applier.flush(commit)

    def flush(self) -> None:
        """Write the applied commits to LMDB. Raises as `apply`."""
        with self._writing("cannot write the metadata") as applier:
            applier.flush()

    def require_head(self) -> None:
        """Raise DamagedMetadata unless the file still ends with the last commit written. Raises as `apply`."""
        with self._writing("cannot read the metadata") as applier:
            applier.require_head()

    @contextlib.contextmanager
    def _writing(self, action: str) -> Iterator[Applier]:
        with self._lock:
            self._require_open()
            try:
                yield self._applier
            except _DAMAGE as error:
                self._is_broken, self._failure = True, f"the metadata is damaged: {error}"
                raise DamagedMetadata(self._failure) from error
            except (InputOutput, ValueError, *DISK_ERRORS) as error:
                self._is_broken, self._failure = isinstance(error, DISK_ERRORS), f"{action}: {error}"
                raise InputOutput(self._failure, str(self._path)) from error

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        """Call `fn` on a snapshot of the last applied commit, and return its result.

        Raises what `fn` raises, InputOutput or Unavailable.
        """
        with self._lock:
            self._require_open()
            try:
                return self._applier.read(fn)
            except (lmdb.Error, DamagedMetadata) as error:
                raise InputOutput(f"the metadata cannot be read: {error}", str(self._path)) from error

    def replace(self, folder: Path) -> None:
        """Atomically move the verified store in `folder`, on the same disk, into the place of this one.

        Raises InputOutput if that store lacks a commit of this one, and OSError.
        """
        with self._lock:
            self._require_open()
            with reading(folder) as txn:
                other = Recorder.load(txn, b"", lambda: 0).history
            if not _contains(other, self.history):
                raise InputOutput(
                    f"the snapshot ends with commit {other.head.number} and lacks this store's commit "
                    f"{self.history.head.number}",
                    str(self._path),
                )
            with (folder / DATA).open("rb") as file:
                self._disk.sync_file(file.fileno())
            self._close()
            # A process that still reads the old store holds its lock file, which must not be used for the new one.
            (self._path / LOCKS).unlink(missing_ok=True)
            (folder / DATA).rename(self._path / DATA)
            self._open()  # which syncs the folder

    def keep_undo(self) -> contextlib.AbstractContextManager[int | None]:
        """Keep an undo log for a long read by another process (undo.py). A closed store keeps none."""
        return self._applier.undo.kept() if self.is_open else contextlib.nullcontext()

    def forget_dead_readers(self) -> None:
        with self._lock:
            if self.is_open:
                self._applier.views.forget_dead_readers()

    def close(self) -> None:
        """Flush, and unlock the folder. It may be called twice. Raises InputOutput or OSError if the disk fails."""
        with self._lock:
            try:
                self._close()
            finally:
                if self._folder_lock >= 0:
                    os.close(self._folder_lock)
                    self._folder_lock = -1

    def _open(self) -> None:
        try:
            self._applier = open_member_store(self._path, self._syncs, self._disk, self._executor)
        except (lmdb.Error, DamagedMetadata) as error:
            raise InputOutput(f"the metadata cannot be opened: {error}", str(self._path)) from error
        self._applier.file.stop_watching()  # nothing is served from here, and a leader verifies it again
        self.is_open = True

    def _require_open(self) -> None:
        if not self.is_open:
            raise Unavailable("the metadata is not open")
        if self._failure:
            raise InputOutput(self._failure, str(self._path))

    def _close(self) -> None:
        if not self.is_open:
            return
        self.is_open = False
        try:
            try:
                if not self._is_broken:
                    self._applier.flush()
            except BaseException:
                self._is_broken = True
                raise
            finally:
                self._applier.close(sync=not self._is_broken)
        except (lmdb.Error, DamagedMetadata) as error:
            raise InputOutput(f"the metadata cannot be written: {error}", str(self._path)) from error


def open_member_store(
    path: Path, syncs: Syncs, disk: Disk, executor: Executor, run: bytes = b"", wall_ns: Callable[[], int] = lambda: 0
) -> Applier:
    """Open the store of a group's member. A log from its time as a single namenode is applied and deleted.

    Raises as `Applier`.
    """
    applier = Applier(path, syncs, disk, executor, lambda: read_any_log(path), run, wall_ns)
    try:
        if applier.views.memtable.key_count:
            applier.flush()
            applier.sync()
        remove_any_log(path, disk)
    except BaseException:
        applier.close(sync=False)
        raise
    return applier


def _has_checksums(txn: ReadTxn) -> bool:
    return txn.get(CHECKSUMS) is not None


def _contains(other: History, history: History) -> bool:
    """Return whether `other` includes the last commit of `history`."""
    head = history.head
    if head.run == UNKNOWN_TIMELINE:
        return relate_unknown(head.number, other) is Relation.PAST
    return relate(head.run, head.number, head.chain, other) is Relation.PAST
