"""Applies commits to a store: first to a memtable, and from there to LMDB, many at a time.

A single namenode, a leader and a follower all use it. One thread applies and flushes; any thread reads.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

import lmdb
import msgspec

from dfslib.errors import InputOutput, NoSpace
from dfslib.namenode.replication.log.local import LogContents
from dfslib.namenode.store.draft import Draft
from dfslib.namenode.store.environment import Syncs, open_durably
from dfslib.namenode.store.failures import FULL_BYTES, free_bytes
from dfslib.namenode.store.lmdb_txn import OTHER_STORE, LmdbTxn
from dfslib.namenode.store.map_size import due_growth, grow
from dfslib.namenode.store.reader import Reader
from dfslib.namenode.store.replay import replay
from dfslib.namenode.store.store_file import StoreFile
from dfslib.namenode.store.undo import UndoLog, past_commit
from dfslib.namenode.store.views import Views
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.tree.transactions.engine import CHECKSUMS, FORMAT, DamagedMetadata, ReadTxn, StoreSize, Summed, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE, OWN_KEYS, RUNS, Recorder, Step
from dfslib.tree.transactions.memtable import EMPTY, Memtable

T = TypeVar("T")

DISK_ERRORS: Final = (lmdb.Error, NoSpace, OSError)
"""What a flush raises if the disk is full or fails."""

_MEMTABLE_KEYS: Final = 2000
"""Commits wait about 10 ms while LMDB takes this many."""
_MEMTABLE_BYTES: Final = 4 << 20
_PAGES_BYTES: Final = 4 * 4096
"""The pages on the path to a key, in a tree of a few million keys."""
_FLUSHED_AT_ONCE: Final = (FORMAT, CHECKSUMS, RUNS)
"""Keys that determine how the store is read. The first commit after each start writes RUNS."""
_READERS_S: Final = 1.0
"""How long a flush waits for readers to finish if the map must grow."""


class Prepared(msgspec.Struct, frozen=True):
    """A commit ready to be logged and applied. `memtable` is the store's memtable with this commit added.

    It `is_ordinary` unless it changes how the store is read: the first commit after a start, and one that changes the
    cluster record or the checksums. It `can_stay_in_memory` if it is ordinary and the memtable has room for it.
    """

    step: Step
    memtable: Memtable
    is_ordinary: bool
    can_stay_in_memory: bool


def _prepared(draft: Draft, step: Step) -> Prepared:
    memtable = draft.finish(step.records)
    is_ordinary = memtable.newest.keys().isdisjoint(_FLUSHED_AT_ONCE)
    fits = memtable.key_count <= _MEMTABLE_KEYS and memtable.size <= _MEMTABLE_BYTES
    return Prepared(step, memtable, is_ordinary, is_ordinary and fits)


class Applier:
    """An open metadata store: LMDB, and a memtable of the commits not yet flushed to it.

    Every method raises DamagedMetadata, InputOutput, OSError or lmdb.Error.
    """

    def __init__(
        self,
        folder: Path,
        syncs: Syncs,
        disk: Disk,
        executor: Executor,
        read_log: Callable[[], LogContents],
        run: bytes = b"",
        wall_ns: Callable[[], int] = lambda: 0,
    ) -> None:
        """Open or create the store in a folder that the caller has locked, and replay its local log.

        Replayed commits stay in the memtable, because the disk may be full. `run` and `wall_ns` are for new commits.
        """
        self._syncs = syncs
        self._disk = disk
        self.undo: Final = UndoLog(folder, executor)
        self._env = open_durably(folder, disk, syncs)
        try:
            with Reader(self._env) as txn:
                store = LmdbTxn(txn)
                memtable = replay(store, read_log())
                self.recorder: Final = Recorder.load(memtable.over(store), run, wall_ns)
                self.durable = store.number - (syncs is not Syncs.ALL)
                """The last commit that LMDB has even after a power cut."""
            self.file: Final = StoreFile(folder)
        except BaseException:
            self._env.close()
            raise
        self.views: Final = Views(self._env, executor, self.file.require_untouched)
        self.views.memtable = memtable

    # ------------------------------------------------------------------------------------------------- in any thread

    def read(self, fn: Callable[[ReadTxn], T], before: Callable[[int], None] | None = None) -> T:
        """Call `fn` on a snapshot of the last applied commit, and return its result.

        `before` is called first, with that commit's number. Raises Unavailable after `close`.
        """
        view = self.views.take()
        try:
            if before is not None:
                before(view.number)
            result = fn(view)
            if view.store.has_read_file:
                self.file.require_untouched()  # another program may have written during the read
            return result
        finally:
            self.views.release(view)

    def size(self) -> StoreSize:
        """Return the size of LMDB's file, which lacks the commits in the memtable."""
        with self.views.reading():
            self.file.require_untouched()
            stat, pages = self._env.stat(), self._env.info()["last_pgno"] + 1
        used = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return StoreSize(used * stat["psize"], (pages - used) * stat["psize"])

    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        """Like `read`, but with an undo log instead of one LMDB snapshot (undo.py)."""
        with self.views.reading(), self.undo.kept() as undo:
            self.file.require_untouched()
            memtable = self.views.memtable
            with past_commit(self._env, undo) as commit:
                result = fn(memtable.over(commit))
            self.file.require_untouched()
            return result

    # ----------------------------------------------------------------------------------- in the thread that applies

    def draft(self, fill: Callable[[Draft], object]) -> Draft:
        """Begin the next commit, and have `fill` run its transactions."""
        view = self.views.take()
        try:
            if not self.recorder.has_head(view):
                raise DamagedMetadata(OTHER_STORE)
            draft = Draft(view, self.views.memtable, self.recorder.history.head.number + 1)
            fill(draft)
            return draft
        finally:
            self.views.release(view)

    def require_head(self) -> None:
        """Raise DamagedMetadata unless the file, read again, still ends with the last commit written."""
        self.views.retire()
        self.draft(lambda _: None)

    def prepare(self, draft: Draft) -> Prepared:
        """Add the history records to a locally made commit, so that it is ready to be logged and applied."""
        return _prepared(draft, self.recorder.step(draft.number, draft.writes, draft.before))

    def prepare_logged(self, number: int, writes: Writes) -> Prepared:
        """Prepare a commit that was made elsewhere. Raises InputOutput unless it follows the last one here."""

        def fill(draft: Draft) -> None:
            if number != draft.number:
                raise InputOutput(f"commit {number} arrived, but commit {draft.number} is missing")
            draft.run(lambda txn: txn.write_all({k: v for k, v in writes.items() if k not in OWN_KEYS}), None)

        draft = self.draft(fill)
        return _prepared(draft, self.recorder.repeat(number, writes, draft.before))

    def apply(self, commit: Prepared) -> None:
        """Make a durable commit visible to readers, by installing its memtable."""
        self.views.memtable = commit.memtable
        self.recorder.adopted(commit.step)

    def flush(self, commit: Prepared | None = None) -> None:
        """Write the memtable to LMDB. If `commit` is given, also write and apply it in the same transaction."""
        memtable = self.views.memtable if commit is None else commit.memtable
        if not memtable.key_count:
            return
        head = (self.recorder.history if commit is None else commit.step.history).head
        self._grow_map(memtable.size)
        writes = memtable.writes()
        with self.file.writing(), self._env.begin(write=True) as txn:
            store = LmdbTxn(txn)
            self.undo.note(memtable.first, writes, head.chain, store)
            store.write_commits(memtable, writes)
            store.finish()
        self.views.retire()
        self.views.memtable = EMPTY
        self.durable = memtable.last if self._syncs is Syncs.ALL else memtable.first - 1
        if commit is not None:
            self.recorder.adopted(commit.step)

    def load(self, summed: Summed) -> Step | None:
        """Commit sorted new keys straight to LMDB, without hashing them. Return None if that is not possible now."""
        number = self.recorder.history.head.number + 1
        step = self.recorder.step_by_sum(number, summed.digest)
        if self.undo.is_kept or self.views.memtable.key_count or RUNS in step.records:
            return None
        self._grow_map(0)
        self.require_head()
        with self.file.writing(), self._env.begin(write=True) as txn:
            store, is_loaded = LmdbTxn(txn), False
            base = store.get(LINEAGE)
            with contextlib.suppress(lmdb.BadValsizeError):  # an empty or long key, which a draft reports properly
                is_loaded = store.load(part() for part in summed.parts)
            if not is_loaded:
                txn.abort()
                return None
            store.write_commits(Memtable(base, number, number, len(step.records), 0, step.records), step.records)
        self.views.retire()
        self.durable = number
        self.recorder.adopted(step)
        return step

    def can_buffer(self) -> bool:
        """Return whether the disk has space to flush a full memtable.

        If not, commits are flushed one by one: LMDB often has enough free pages for a single one.
        """
        needed = FULL_BYTES + _MEMTABLE_KEYS * _PAGES_BYTES + 2 * _MEMTABLE_BYTES
        return free_bytes(self.file.fd, self._disk) >= needed

    def has_space(self, commit: Prepared, *, rewrites_all: bool) -> bool:
        """Return whether the disk surely has space to flush a commit. LMDB copies each page on the path to a key."""
        file_bytes = os.fstat(self.file.fd).st_size
        pages = min(commit.memtable.key_count * _PAGES_BYTES, file_bytes)
        size = commit.memtable.size + (file_bytes if rewrites_all else 0)
        return free_bytes(self.file.fd, self._disk) >= FULL_BYTES + pages + 2 * size

    def _grow_map(self, write_bytes: int) -> None:
        """Grow the map if that is due and no thread is reading; otherwise a later flush tries again."""
        if (growth := due_growth(self._env, write_bytes)) is not None:
            with self.views.exclusive(_READERS_S if growth.is_urgent else 0) as is_unread:
                if is_unread:
                    grow(self._env, growth)

    def sync(self) -> None:
        """Sync LMDB's last transaction to disk, if the store was opened in a mode that skips that."""
        if self._syncs is Syncs.ALL_BUT_LAST:
            self._disk.sync_store(self._env)

    def close(self, *, sync: bool) -> None:
        """Close the store without flushing it, once the running reads have ended."""
        self.views.close()
        with contextlib.closing(self._env), contextlib.closing(self.file):
            if sync:
                self.sync()
