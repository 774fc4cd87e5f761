"""A store that repeats the commits which the engine of another one makes: one by one, so that both have the same
numbers, lineage and keys, and an engine can go on with either. For any thread."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Final, TypeVar

import lmdb

from dfslib.errors import InputOutput, NoSpace, Unavailable
from dfslib.namenode.metadata.engine import FORMAT, DamagedMetadata, ReadTxn, Writes
from dfslib.namenode.metadata.history import UNKNOWN_RUN, History, Kinship, place_of, place_of_unknown
from dfslib.namenode.metadata.lineage import LINEAGE, OWN_KEYS, Recorder
from dfslib.namenode.store.environment import DATA, Syncs, absorb_log, open_durably, own_folder
from dfslib.namenode.store.fixed_commit import LOCKS, FixedCommit
from dfslib.namenode.store.lmdb_file import reading
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.map_size import due_growth, grow
from dfslib.namenode.store.reader import Reader
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor

T = TypeVar("T")

_DAMAGE: Final = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError, DamagedMetadata)


class RepeatedStore:
    def __init__(self, path: Path, disk: Disk, executor: Executor, syncs: Syncs = Syncs.ALL_BUT_LAST) -> None:
        """`path` is a folder as `LmdbEngine` has it, which is this object's until `close`; `open` comes first. Raises
        Unavailable where another process has the folder, OSError."""
        self._syncs = syncs
        self._path = path
        self._disk = disk
        self._executor = executor
        self._lock = own_folder(path)
        self._turn = executor.lock()
        """Held while a commit is repeated, while the store is read, and while it is opened or closed."""
        self._env: Any = None
        self._fixed: FixedCommit | None = None
        self._recorder: Recorder
        self._failure = ""
        self._has_failed = False
        """The disk, or LMDB: not only that a commit was refused."""

    def open(self) -> None:
        """Open the store, or begin it. Raises InputOutput where it cannot be read, OSError."""
        with self._turn:
            self._open()

    @property
    def history(self) -> History:
        """Up to the last commit; also once it is closed."""
        return self._recorder.history

    @property
    def is_open(self) -> bool:
        """Not after a `replace` that has failed half way."""
        return self._env is not None

    @property
    def doubts(self) -> int:
        """Grows when a commit shows that this store may be damaged: then all of it is to be checked."""
        return self._recorder.doubts

    @property
    def fixed(self) -> int:
        """The last commit that no power cut takes back."""
        return self.history.head.number - 1 if self._fixed is None else self._fixed.number

    def repeat(self, number: int, writes: Writes) -> None:
        """Make the next commit, which has that number. Raises InputOutput where it does not go on from what is here, or
        the disk fails, DamagedMetadata where this store turns out to be damaged: then nothing can be repeated any more;
        Unavailable where this is closed."""
        with self._turn:
            self._require_open()
            size = sum(len(value or b"") for value in writes.values())
            try:
                if self._fixed is not None:
                    self._fixed.go_on(waits=True)
                self._grow_map(size)
                with self._env.begin(write=True) as lmdb_txn:
                    txn = LmdbTxn(lmdb_txn)
                    if txn.number != number:
                        raise InputOutput(f"commit {number} comes where commit {txn.number} is missing")
                    self._require_head(txn)
                    before: dict[bytes, bytes | None] = {}
                    for key, value in writes.items():
                        old = txn.write(key, value)
                        if key not in OWN_KEYS:
                            before[key] = old
                    step = self._recorder.repeat(txn, writes, before)
                    if step.records[LINEAGE] != writes[LINEAGE]:
                        txn.write(LINEAGE, step.records[LINEAGE])
                    txn.finish()
            except _DAMAGE as error:
                self._has_failed = True
                self._failure = f"the metadata is damaged: {error}"
                raise DamagedMetadata(self._failure) from error
            except (lmdb.Error, InputOutput, NoSpace, OSError) as error:
                # whether what the disk has refused would stay the second time, nobody can tell
                self._has_failed = not isinstance(error, InputOutput)
                self._failure = f"commit {number} cannot be repeated here: {error}"
                raise InputOutput(self._failure, str(self._path)) from error
            self._recorder.adopted(step)
            if self._fixed is not None:
                self._fixed.committed(1, size, sets_format=FORMAT in writes)

    def _grow_map(self, write_bytes: int) -> None:
        if (growth := due_growth(self._env, write_bytes)) is None:
            return
        if self._fixed is not None:
            self._fixed.fix_last()
        with nullcontext() if self._fixed is None else self._fixed.without_reader():
            grow(self._env, growth)

    def require_head(self) -> None:
        """Raise DamagedMetadata unless the file still ends with the last commit that was repeated; Unavailable where
        this is closed."""
        with self._turn:
            self._require_open()
            try:
                with Reader(self._env) as txn:
                    self._require_head(LmdbTxn(txn))
            except _DAMAGE as error:
                self._has_failed = True
                raise DamagedMetadata(f"the metadata is damaged: {error}") from error

    def _require_head(self, txn: ReadTxn) -> None:
        if not self._recorder.has_head(txn):
            raise DamagedMetadata(f"commit {self.history.head.number} was written, and is not the last one there")

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        """`fn`'s result on the last commit here, while nothing is repeated. Raises what `fn` raises, InputOutput,
        Unavailable where this is closed."""
        with self._turn:
            self._require_open()
            try:
                with Reader(self._env) as txn:
                    return fn(LmdbTxn(txn))
            except (lmdb.Error, DamagedMetadata) as error:
                raise InputOutput(f"the metadata cannot be read: {error}", str(self._path)) from error

    def replace(self, folder: Path) -> None:
        """Go on with the store that is in another folder on the same disk, and has been checked; it is taken from
        there. Wherever this is broken off, there is one of the two. Raises InputOutput where that store lacks what is
        here, OSError."""
        with self._turn:
            self._require_open()
            with reading(folder) as txn:
                other = Recorder.load(txn, b"", lambda: 0).history
            if not _contains(other, self.history):
                raise InputOutput(
                    f"commit {self.history.head.number}, which is here, is not in what is to take its place: that ends "
                    f"with commit {other.head.number}",
                    str(self._path),
                )
            with (folder / DATA).open("rb") as file:
                self._disk.sync_file(file.fileno())
            self._end()
            # Whoever still reads the old store has the old locks open: by those, the new one would be taken for it.
            (self._path / LOCKS).unlink(missing_ok=True)
            (folder / DATA).rename(self._path / DATA)
            self._open()  # which syncs the folder

    def forget_dead_readers(self) -> None:
        """As LmdbEngine does."""
        with self._turn:
            if self._env is not None:
                self._env.reader_check()

    def close(self) -> None:
        """Give up the folder. Does nothing the second time. Raises InputOutput, OSError where the disk does not take
        what was to be on it by now."""
        with self._turn:
            try:
                self._end()
            finally:
                if self._lock >= 0:
                    os.close(self._lock)
                    self._lock = -1

    def _open(self) -> None:
        try:
            absorb_log(self._path, self._disk)
            self._env = open_durably(self._path, self._disk, self._syncs)
            if self._syncs is Syncs.FIXED:
                self._fixed = FixedCommit(self._path / DATA, self._env, self._disk, self._executor)
            with Reader(self._env) as txn:
                self._recorder = Recorder.load(LmdbTxn(txn), b"", lambda: 0)
        except (lmdb.Error, DamagedMetadata) as error:
            self._end()
            raise InputOutput(f"the metadata cannot be opened: {error}", str(self._path)) from error
        except BaseException:
            self._end()
            raise

    def _require_open(self) -> None:
        if self._env is None:
            raise Unavailable("the metadata is not open")
        if self._failure:
            raise InputOutput(self._failure, str(self._path))

    def _end(self) -> None:
        env, self._env = self._env, None
        fixed, self._fixed = self._fixed, None
        if fixed is None or self._has_failed:
            if env is not None:
                env.close()
            return
        try:
            fixed.close()
        except (lmdb.Error, NoSpace) as error:
            raise InputOutput(f"the metadata cannot be written: {error}", str(self._path)) from error


def _contains(other: History, history: History) -> bool:
    """Whether another history has gone on from this one's last commit, or ends with it."""
    head = history.head
    if head.run == UNKNOWN_RUN:
        return place_of_unknown(head.number, other) is Kinship.PAST
    return place_of(head.run, head.number, head.chain, other) is Kinship.PAST
