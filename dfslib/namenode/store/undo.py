"""Lets a read that takes minutes see a single commit without holding an LMDB snapshot for long.

While a snapshot is open, LMDB cannot reuse freed pages: the file grows by about 30 KB per transaction, and never
shrinks. So a long read moves on to newer snapshots and undoes the changes since its own commit. For that, the engine
writes the replaced values to an undo log, about 300 bytes per change, while such a read is running.

Each reader has its own log: an unnamed file of frames (wire/frames.py), each an `_Undo` in MessagePack.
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

from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.reader import Reader
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.tree.transactions.engine import ReadTxn, Writes
from dfslib.tree.transactions.hash_chain import OWN_KEYS, lineage_of
from dfslib.wire.frames import frame, read_frames

log = logging.getLogger("dfs.metadata")

SNAPSHOT_KEYS: Final = 10_000
"""The least number of keys scanned in one snapshot: about 30 ms."""
UNDONE_BYTES: Final = 64 << 20
"""The size limit of an undo log, which the reader holds in memory. Beyond it, the reader keeps its snapshot."""
_BATCH_KEYS: Final = (4, 256)
"""The first and the largest batch size of a scan. Most scans end after one or two keys."""


class _Undo(msgspec.Struct, frozen=True, array_like=True):
    """The values replaced by one LMDB transaction, which holds the commits from `number` on.

    That transaction may have failed. `chain`, of its last commit, distinguishes it from one that reused the numbers.
    """

    number: int
    chain: bytes
    was: dict[bytes, bytes | None]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Undo).decode


class UndoLog:
    """Writes the undo logs. The commit thread and readers may call it concurrently."""

    def __init__(self, folder: Path, executor: Executor) -> None:
        self._folder = folder
        self._lock = executor.lock()
        self._bytes_left: dict[int, int] = {}
        """How much more each open undo log may take, by descriptor."""

    @contextmanager
    def kept(self) -> Iterator[int | None]:
        """Yield the descriptor of a new undo log for `past_commit`, or None if no file can be created."""
        with ExitStack() as stack:
            yield self._begin(stack)

    @property
    def is_kept(self) -> bool:
        """Whether any undo log is open."""
        return bool(self._bytes_left)

    def _begin(self, stack: ExitStack) -> int | None:
        try:
            file = stack.enter_context(tempfile.TemporaryFile(dir=self._folder, buffering=0)).fileno()  # noqa: SIM115
        except OSError as error:
            _warn(error)
            return None
        stack.callback(self._end, file)
        with self._lock:
            self._bytes_left[file] = UNDONE_BYTES
        return file

    def note(self, first: int, writes: Writes, chain: bytes, store: LmdbTxn) -> None:
        """Write the values that the commits from `first` on are about to replace to all open undo logs.

        `chain` is the hash chain of the last commit. An undo log that misses one record gets no more.
        """
        if not self.is_kept:
            return
        record = frame(_encode(_Undo(first, chain, {key: store.replaced(key) for key in writes})))
        with self._lock:
            for file in list(self._bytes_left):
                left = self._bytes_left.pop(file) - len(record)
                try:
                    if left >= 0 and os.write(file, record) == len(record):
                        self._bytes_left[file] = left
                    else:
                        _warn("the undo log or the disk is full")
                except OSError as error:
                    _warn(error)

    def _end(self, file: int) -> None:
        with self._lock:
            self._bytes_left.pop(file, None)


def _warn(reason: object) -> None:
    log.warning(event("cannot keep an undo log", reason=reason, action="the store grows until the long read ends"))


@contextmanager
def past_commit(env: Any, file: int | None) -> Iterator[ReadTxn]:
    """Yield a view of an environment's last commit that later commits do not change.

    `file` comes from `UndoLog.kept`, possibly in another process. Without it, this is a plain snapshot. Reads raise as
    `LmdbTxn`, and OSError.
    """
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
        """None if the undo log has missed a commit."""
        self._read_bytes = 0
        self._reader = Reader(env)
        self._snapshot = LmdbTxn(self._reader.txn)
        self.number: Final = self._snapshot.number
        self._undone = {key: self._snapshot.get(key) for key in OWN_KEYS}
        """The original values of all keys that may have changed since."""
        self._sorted = sorted(self._undone)
        self._scanned = 0
        """The number of keys scanned in the current snapshot."""

    def close(self) -> None:
        self._reader.close()

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._undone[key] if key in self._undone else self._snapshot.get(key)
        return value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys in [start, end) with their values as of this commit.

        No cursor stays open across a yield, so any scan may switch to a newer snapshot.
        """
        count, most = _BATCH_KEYS
        while start < end:
            if self._scanned >= max(SNAPSHOT_KEYS, len(self._sorted)):  # a switch sorts these again
                self._renew_snapshot()
            found = list(islice(self._snapshot.scan(start, end), count + 1))
            self._scanned += len(found)
            stop = found.pop()[0] if len(found) > count else end
            if stop <= start:
                raise lmdb.CorruptedError(f"key {stop!r} is out of order after {start!r}")
            if undone := self._sorted[bisect_left(self._sorted, start) : bisect_left(self._sorted, stop)]:
                merged = dict(found) | {key: self._undone[key] for key in undone}
                found = sorted((key, value) for key, value in merged.items() if value is not None)
            yield from found
            start, count = stop, min(2 * count, most)

    def _renew_snapshot(self) -> None:
        """Switch to the newest snapshot, if the undo log covers all commits up to it."""
        self._scanned = 0
        try:
            newer = Reader(self._env)
        except lmdb.MapResizedError:  # the store has outgrown this process's map; remapping would end the snapshot
            return
        try:
            head = lineage_of(LmdbTxn(newer.txn))
            if head is not None and head.chain in self._read_new_records():
                self._reader, newer = newer, self._reader
                self._snapshot = LmdbTxn(self._reader.txn)
        finally:
            newer.close()

    def _read_new_records(self) -> set[bytes]:
        """Read the records added since the last call, and return their hash chains."""
        if self._file is None:
            return set()
        at, chains = self._read_bytes, set()
        rest = io.BytesIO(os.pread(self._file, os.fstat(self._file).st_size - at, at))
        for payload in read_frames(rest, UNDONE_BYTES):
            undo = _decode(payload)
            if not self._read_bytes and undo.number > self.number + 1:  # a commit was under way when the log began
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
