"""Reads that take minutes: they see one commit, and hold no snapshot of LMDB for long.

While a snapshot is open, LMDB uses no page again that a later commit has left: the file grows by some 30 KB with each
change, and never shrinks. So a long read moves on to newer snapshots, and undoes what has changed since its own commit.
What that was it reads in a file, where the engine notes what each commit replaces: some 300 bytes a change. This is the
undo log of InnoDB and Oracle, kept only while somebody reads.

    file     frames (wire/frames.py) of msgpack, an `_Undo` each; it has no name, and ends with its readers
"""

from __future__ import annotations

import io
import logging
import os
import tempfile
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, Final

import lmdb
import msgspec

from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.metadata.lineage import OWN_KEYS, lineage_of
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.memtable import Memtable
from dfslib.namenode.store.reader import Reader
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.wire.frames import frame, read_frames

log = logging.getLogger("dfs.metadata")

SNAPSHOT_KEYS: Final = 10_000
"""Keys that are scanned in one snapshot at least: some 30 ms."""
UNDONE_BYTES: Final = 64 << 20
"""Of the file, which a reader has in its memory. Behind these it stays with its snapshot, and the store grows."""
_STRETCH_KEYS: Final = (4, 256)
"""A scan reads so many keys at a time, first and at most: most scans end after one or two."""


class _Undo(msgspec.Struct, frozen=True, array_like=True):
    """What keys had before the commits from `number` on that LMDB is given together. That may have failed: `chain`, of
    the last of them, tells them from those that got their numbers."""

    number: int
    chain: bytes
    was: dict[bytes, bytes | None]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Undo).decode


class UndoLog:
    """The engine's side. For the thread that commits and for readers, at the same time."""

    def __init__(self, folder: Path, executor: Executor) -> None:
        self._folder = folder
        self._lock = executor.lock()
        self._room: dict[int, int] = {}
        """The files that are appended to, by their descriptors, and how many bytes each may still take."""

    @contextmanager
    def kept(self) -> Iterator[int | None]:
        """The descriptor of a file for `past_commit`, with all commits that begin inside; None where the disk takes no
        file."""
        with ExitStack() as stack:
            yield self._begin(stack)

    @property
    def is_kept(self) -> bool:
        """Whether `note` does anything."""
        return bool(self._room)

    def _begin(self, stack: ExitStack) -> int | None:
        try:
            file = stack.enter_context(tempfile.TemporaryFile(dir=self._folder, buffering=0)).fileno()  # noqa: SIM115
        except OSError as error:
            _tell(error)
            return None
        stack.callback(self._give_up, file)
        with self._lock:
            self._room[file] = UNDONE_BYTES
        return file

    def note(self, commits: Memtable, chain: bytes, store: LmdbTxn) -> None:
        """Before the store is given these; `chain` is the last one's. A file that misses one commit gets no later
        one."""
        if not self.is_kept:
            return
        record = frame(_encode(_Undo(commits.first, chain, {key: store.replaced(key) for key in commits.keys})))
        with self._lock:
            for file in list(self._room):
                room = self._room.pop(file) - len(record)
                try:
                    if room >= 0 and os.write(file, record) == len(record):
                        self._room[file] = room
                    else:
                        _tell("there is no room for more of them")
                except OSError as error:
                    _tell(error)

    def _give_up(self, file: int) -> None:
        with self._lock:
            self._room.pop(file, None)


def _tell(reason: object) -> None:
    log.warning(event("changes are not noted for a long read", reason=reason, action="the store grows until it ends"))


@contextmanager
def past_commit(env: Any, file: int | None) -> Iterator[ReadTxn]:
    """The last commit of an LMDB environment, whatever is committed later. `file`: of `UndoLog.kept`, in this process
    or in another one; without it this is a plain snapshot. Reading raises as `LmdbTxn`, and OSError."""
    if file is None:
        with Reader(env) as txn:
            yield LmdbTxn(txn)
        return
    commit = _PastCommit(env, file)
    try:
        yield commit
    finally:
        commit.close()


class _PastCommit:
    def __init__(self, env: Any, file: int) -> None:
        self._env = env
        self._file: int | None = file
        """None where it lacks a commit."""
        self._read_bytes = 0
        self._reader = Reader(env)
        self._snapshot = LmdbTxn(self._reader.txn)
        self.number: Final = self._snapshot.number
        self._undone = {key: self._snapshot.get(key) for key in OWN_KEYS}
        """What the commit has of all keys that may have changed since."""
        self._sorted = sorted(self._undone)
        self._scanned = 0
        """Keys, in the present snapshot."""

    def close(self) -> None:
        self._reader.close()

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._undone[key] if key in self._undone else self._snapshot.get(key)
        return value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """No cursor is open while the caller has a key: so any scan may move on to another snapshot."""
        count, most = _STRETCH_KEYS
        while start < end:
            if self._scanned >= max(SNAPSHOT_KEYS, len(self._sorted)):  # which are sorted anew for it
                self._move_on()
            found = list(islice(self._snapshot.scan(start, end), count + 1))
            self._scanned += len(found)
            stop = found.pop()[0] if len(found) > count else end
            if stop <= start:
                raise lmdb.CorruptedError(f"key {stop!r} comes behind {start!r}")
            if undone := self._sorted[bisect_left(self._sorted, start) : bisect_left(self._sorted, stop)]:
                merged = dict(found) | {key: self._undone[key] for key in undone}
                found = sorted((key, value) for key, value in merged.items() if value is not None)
            yield from found
            start, count = stop, min(2 * count, most)

    def _move_on(self) -> None:
        """To the newest snapshot, if the file has all that leads to it."""
        self._scanned = 0
        try:
            newer = Reader(self._env)
        except lmdb.MapResizedError:  # the store has outgrown this process's map; remapping would end the snapshot
            return
        try:
            head = lineage_of(LmdbTxn(newer.txn))
            if head is not None and head.chain in self._read_on():
                self._reader, newer = newer, self._reader
                self._snapshot = LmdbTxn(self._reader.txn)
        finally:
            newer.close()

    def _read_on(self) -> set[bytes]:
        """The chains of the commits that were noted since the last time."""
        if self._file is None:
            return set()
        at, chains = self._read_bytes, set()
        rest = io.BytesIO(os.pread(self._file, os.fstat(self._file).st_size - at, at))
        for payload in read_frames(rest, UNDONE_BYTES):
            undo = _decode(payload)
            if not self._read_bytes and undo.number > self.number + 1:  # one was under way when the file was begun
                self._file = None
                break
            self._read_bytes = at + rest.tell()
            if undo.number > self.number:
                chains.add(undo.chain)
                new = {key: value for key, value in undo.was.items() if key not in self._undone}
                self._undone |= new
                self._sorted += new
        self._sorted.sort()
        return chains
