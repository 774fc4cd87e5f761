"""The full check of a store: its structure, and its contents against the digest of its last commit.

One scan finds any changed key or value, even one that still decodes. A store that matches its digest but breaks an
invariant is not damaged: a bug wrote it that way, and all copies are the same. That is reported, and the store is
served. A store from an old release has no digest, so only its invariants can be checked.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.errors import DfsError, Unavailable
from dfslib.model import ROOT
from dfslib.namenode.history.snapshots.check import check
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_format import Header
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.lmdb_file import (
    UNREADABLE,
    DamagedStore,
    read_through,
    reading,
    scan_checked,
    verify_at_rest,
)
from dfslib.runtime.disk import Disk
from dfslib.tree import keys, records
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.transactions.engine import CHECKSUMS, KEY_MAX, ReadTxn, prefix_end
from dfslib.tree.transactions.hash_chain import LINEAGE, Digest, decode_lineage, timelines_of
from dfslib.version import FORMAT_VERSION, too_new
from dfslib.wire.undecodable import UNDECODABLE

PROGRESS_KEYS: Final = 100_000
_FAULTS_SHOWN: Final = 10
_INVARIANTS_KEYS_MAX: Final = 200_000
"""Invariants take seven times as long as the digest, so they are skipped in larger stores that match it."""

UNREADABLE_RECORD: Final = (*UNDECODABLE, struct.error, ArithmeticError, LookupError, ValueError, DfsError)
"""What decoding an arbitrary value as a record may raise."""

Progress = Callable[[int], None]
"""Called periodically with the number of keys read."""


class Verdict(msgspec.Struct, frozen=True):
    """The result of a check.

    - `damage`: what is wrong with the store, or empty.
    - `epoch`: the cluster's, if the store is complete and of a known format.
    - `number`, `keys`, `files`: its last commit and its size.
    - `is_summed`: it has a digest and matches it.
    - `faults`: invariants that its own commits have broken.
    - `header`: of the checkpoint that was written.
    - `newer_format`: the format of a closed store, if this release does not know it. `damage` is unreliable then.
    """

    damage: str = ""
    cluster_id: str = ""
    epoch: int | None = None
    number: int = 0
    keys: int = 0
    is_summed: bool = False
    faults: tuple[str, ...] = ()
    header: Header | None = None
    files: int = 0
    newer_format: int | None = None

    def require_known_format(self) -> None:
        """Raise Unavailable if a newer release has written the store."""
        if self.newer_format is not None:
            raise Unavailable(too_new("the metadata", self.newer_format))


class _HashingTxn:
    """A `ReadTxn` whose scan verifies each key and computes the digest."""

    def __init__(self, txn: ReadTxn, progress: Progress) -> None:
        self._txn = txn
        self._progress = progress
        self.digest = Digest()
        self.keys = 0
        self.get = txn.get

    @property
    def number(self) -> int:
        return self._txn.number

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan and hash the whole store. `start` and `end` are ignored."""
        return chain.from_iterable(map(self._added, scan_checked(self._txn)))

    def _added(self, some: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        self.digest.add_records(some)
        before, self.keys = self.keys, self.keys + len(some)
        if before // PROGRESS_KEYS != self.keys // PROGRESS_KEYS:
            self._progress(self.keys)
        return some


def check_store(
    folder: Path,
    disk: Disk,
    progress: Progress = lambda _: None,
    *,
    at_rest: bool,
    checkpoint: tuple[Header, Path] | None = None,
    undo: int | None = None,
    rest: Callable[[], object] = lambda: None,
) -> Verdict:
    """Check the last commit of a store, at about 13 s per million files.

    `at_rest` means that no process has it open; then its pages and its log are checked too, and damage cannot crash
    this process (otherwise see `reading`). `undo` keeps an open store from growing (undo.py). `rest` is called after
    each MiB that is read ahead.

    With `checkpoint`, the same scan writes a durable checkpoint, which is deleted if the store is damaged. Read errors
    count as damage; other disk errors raise OSError.
    """
    try:
        read_through(folder / DATA, rest)
    except OSError as error:
        if error.errno not in UNREADABLE:
            raise
        return Verdict(f"{DATA} cannot be read: {error.strerror}")
    cluster_id, newer_format = "", None
    try:
        if at_rest:
            verify_at_rest(folder)
            cluster_id, newer_format = _identify(folder)
        with reading(folder, undo, with_log=at_rest) as txn:
            return replace(_check(txn, progress, checkpoint, disk), newer_format=newer_format)
    except DamagedStore as error:
        return Verdict(str(error), cluster_id, newer_format=newer_format)


def quick_check(folder: Path) -> Verdict:
    """Check only the records that opening the store reads. Damage may crash this process (see `reading`)."""
    verdict, (cluster_id, newer_format) = _read_essentials(folder), _identify(folder)
    return replace(verdict, cluster_id=verdict.cluster_id or cluster_id, newer_format=newer_format)


def _identify(folder: Path) -> tuple[str, int | None]:
    """Return the store's cluster ID, and its format if that is newer than this build's.

    This ignores the log, which may have a newer format too or belong to another cluster. That is safe because changes
    of both values are flushed to LMDB immediately.
    """
    try:
        with reading(folder, with_log=False) as txn:
            record, format = records.get_cluster(txn), records.get_format(txn)
    except (DamagedStore, *UNREADABLE_RECORD):
        return "", None
    return "" if record is None else record.cluster_id, format if format > FORMAT_VERSION else None


def _read_essentials(folder: Path) -> Verdict:
    try:
        with reading(folder) as txn:
            record, restoring = records.get_cluster(txn), records.get_restoring(txn)
            _expected_digest(txn)
            timelines_of(txn)
            if restoring is None:  # otherwise they may come from a bad checkpoint, and will be cleared
                records.get_restored(txn)
                records.get_totals(txn)
                records.last_inode(txn)
            if record is not None and record.format > FORMAT_VERSION:
                return Verdict("", record.cluster_id, None, txn.number)
            if record is not None and restoring is None:
                records.get_directory(txn, ROOT)
            for prefix in (keys.NODES, keys.SESSIONS, keys.REQUEST_TIMES, keys.RESULT_SLOTS):
                for _ in txn.scan(prefix, prefix_end(prefix)):
                    pass
            if restoring is not None:
                return Verdict("", restoring.cluster_id, None, txn.number)
            if record is not None:
                return Verdict("", record.cluster_id, record.epoch, txn.number)
            return Verdict("", number=txn.number)
    except (DamagedStore, *UNREADABLE_RECORD) as error:
        return Verdict(f"it cannot be opened: {error}")


def _check(txn: ReadTxn, progress: Progress, checkpoint: tuple[Header, Path] | None, disk: Disk) -> Verdict:
    summed = _HashingTxn(txn, progress)
    expected = _expected_digest(txn)
    header = None
    if checkpoint is None:
        for _ in summed.scan(b"", b"\xff" * KEY_MAX):
            pass
    else:
        about, path = checkpoint
        header = write_snapshot(summed, about, path, disk)
    try:
        if expected is not None and summed.digest.value != expected:
            raise DamagedStore("its keys and values do not match the digest of its last commit")
        return _check_invariants(txn, summed, header, is_summed=expected is not None)
    except DamagedStore:
        if checkpoint is not None:
            checkpoint[1].unlink(missing_ok=True)
        raise


def _expected_digest(txn: ReadTxn) -> bytes | None:
    """Return the digest of the last commit, or None if the store has no current one. Raises DamagedStore."""
    data = txn.get(LINEAGE)
    if data is None:
        return None
    try:
        lineage = decode_lineage(data)
    except DfsError as error:
        raise DamagedStore(str(error)) from error
    # Every release with checksums keeps this record current. A flipped bit can make LMDB's older meta page look newer.
    if lineage.number < txn.number and txn.get(CHECKSUMS) is not None:
        raise DamagedStore(f"its commit number is {txn.number}, but its last commit is {lineage.number}")
    return lineage.digest if lineage.number == txn.number else None


def _check_invariants(txn: ReadTxn, summed: _HashingTxn, header: Header | None, *, is_summed: bool) -> Verdict:
    cluster_id, epoch, faults, files = "", None, [], 0
    try:
        record, restoring = records.get_cluster(txn), records.get_restoring(txn)
        if restoring is not None:
            cluster_id = restoring.cluster_id
        elif record is not None:
            is_known = record.format <= FORMAT_VERSION  # a newer format may have other invariants
            cluster_id, files = record.cluster_id, records.get_totals(txn).files
            epoch = record.epoch if is_known else None
            if is_known and (not is_summed or summed.keys <= _INVARIANTS_KEYS_MAX):
                faults = [_describe(fault) for fault in islice(check(txn), _FAULTS_SHOWN)]
        elif summed.keys:
            faults = ["it has no cluster record"]
    except UNREADABLE_RECORD as error:
        faults = [f"a record cannot be read: {error}"]
    if faults and not is_summed:
        raise DamagedStore(faults[0])
    return Verdict("", cluster_id, epoch, txn.number, summed.keys, is_summed, tuple(faults), header, files)


def _describe(problem: Problem) -> str:
    where = "" if problem.ino is None else f"inode {problem.ino}: "
    return f"{where}{problem.detail}"
