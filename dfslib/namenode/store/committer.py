"""The path of one commit through the log to the store, in the commit thread or started on the event loop.

    write to the log ─► commit rule met ─► memtable ─► cursors, watchers ─► LMDB, within a second
            └─► standby datanode, while the local disk syncs

A commit that is refused for lack of space must not come back after a restart, so space is checked before it is logged.
On a nearly full disk a single namenode therefore reverses the order: LMDB first, and then the log if it still fits.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import lmdb

from dfslib.errors import InputOutput, NoSpace
from dfslib.namenode.replication.log.encoding import encode_writes
from dfslib.namenode.replication.log.port import CommitLog, Record
from dfslib.namenode.replication.log.tail import LogTail
from dfslib.namenode.store.applier import Applier, Prepared
from dfslib.namenode.store.draft import Draft
from dfslib.namenode.store.sequencer import InThread
from dfslib.namenode.store.watchers import Watchers
from dfslib.tree.transactions.engine import CHECKSUMS, ReadTxn, Summed, Writes

_FLUSH_AFTER_S: Final = 1.0
_RECORD_BYTES_MAX: Final = 120 << 20
"""Below the limit of log/encoding.py. A group refuses a larger commit; a single namenode writes it to LMDB alone."""
_LOADED_BYTES_MAX: Final = 64 << 20
"""So much of a restore is logged. After a larger one, the standby datanode has to wait for a checkpoint."""

Attempt = Callable[[Callable[[], None]], None]
"""Calls the last step of a commit, and answers the callers according to whether it raises."""


class Schema(NamedTuple):
    """What the engine needs to know about the keys in the store."""

    may_buffer: Callable[[ReadTxn], bool] = lambda _: True
    """Whether LMDB may lag behind the log. It must not in a store that an older release may still open."""
    describe: Callable[[ReadTxn], bytes] = lambda _: b""
    """Returns the header of a new log segment."""


class Committer:
    """Writes commits to the log and applies them to the store. Methods raise the errors of `Applier` and the log."""

    def __init__(
        self,
        applier: Applier,
        log: CommitLog,
        tail: LogTail,
        watchers: Watchers,
        schema: Schema,
        monotonic_s: Callable[[], float],
    ) -> None:
        self._applier = applier
        self._log = log
        self._tail = tail
        self._watchers = watchers
        self._schema = schema
        self._monotonic_s = monotonic_s
        self._loaded_bytes = 0
        self.flush_at_s = 0.0
        self.is_in_doubt = False
        """Whether the log may have a commit that is not applied. If that commit fails, no other may follow."""
        self.is_full = False
        """Whether a commit or a flush has failed for lack of space since the last flush."""

    def commit(self, draft: Draft) -> None:
        self._commit(*self._prepare(draft), rewrites_all=_converts_checksums(draft))

    def start(self, draft: Draft, run: Attempt, in_thread: InThread) -> None:
        """Start committing a draft from the event loop, passing any step that may block to `in_thread`.

        `run` wraps the last step, and answers the callers according to its outcome.
        """
        commit, record = self._prepare(draft)
        if record is None or not (commit.can_stay_in_memory and self._may_buffer() and self._log.reserve(record, None)):
            in_thread(partial(run, partial(self._commit, commit, record, rewrites_all=_converts_checksums(draft))))
            return

        def logged(error: Exception | None) -> None:
            if error is not None:
                raise error
            self._apply(commit, record, buffers=True)

        self.is_in_doubt = True
        if not self._log.submit(record, lambda error: run(partial(logged, error))):
            # The standby does not get the changes for events, so a commit that has some must be written here first.
            if record.changes is None:
                self._tail.append(record)
            in_thread(partial(run, partial(self._log_then_apply, commit, record, buffers=True)))

    def adopt(self, number: int, writes: Writes) -> None:
        """Log and apply a commit that was recovered from the standby datanode's copy of the log."""
        commit = self._applier.prepare_logged(number, writes)
        self._commit(commit, self._record(commit, None), rewrites_all=False)

    def _prepare(self, draft: Draft) -> tuple[Prepared, Record | None]:
        """Return the commit, and its record unless it is too large for the log."""
        commit, annotate = self._applier.prepare(draft), self._tail.annotate
        self._watchers.prepare(draft.number, draft.each)
        if draft.size <= _RECORD_BYTES_MAX:
            return commit, self._record(commit, None if annotate is None else annotate(draft.steps, draft.before))
        if self._log.is_shared:
            raise InputOutput(f"a change of {draft.size} bytes exceeds what a group can commit at once")
        return commit, None

    def _record(self, commit: Prepared, changes: bytes | None) -> Record:
        before = self._applier.recorder.history.head.chain
        return Record(commit.step.history.head, before, encode_writes(commit.memtable.newest), changes)

    def _commit(self, commit: Prepared, record: Record | None, *, rewrites_all: bool) -> None:
        buffers = commit.can_stay_in_memory and self._may_buffer()
        has_space = buffers or self._applier.has_space(commit, rewrites_all=rewrites_all)
        if not has_space and (self._log.is_shared or rewrites_all):  # LMDB's file never shrinks again
            raise NoSpace("the namenode's disk is full")
        if record is not None and has_space and self._can_log(record):
            self._log_then_apply(commit, record, buffers=buffers)
        else:
            self._flush(commit)
            self._watchers.notify(commit.step.history.head.number)
            self._log_flushed(commit.step.history.head.number, record)

    def _may_buffer(self) -> bool:
        applier = self._applier
        if not applier.views.memtable.key_count and not (
            self._log.is_replayed and applier.read(self._schema.may_buffer)
        ):
            return False
        return not self.is_full and applier.can_buffer()

    def _can_log(self, record: Record) -> bool:
        """Return whether logging a record suffices to make it durable: it fits, and a replay would reach it."""
        if self._log.is_shared:
            return True
        if self.is_full or (self._applier.views.memtable.key_count and not self._log.continues(record)):
            return False
        return self._log.reserve(record, self._segment_header)

    def _segment_header(self) -> bytes:
        return self._applier.read(self._schema.describe)

    def _log_then_apply(self, commit: Prepared, record: Record, *, buffers: bool) -> None:
        def written() -> None:
            # After a power cut, start-up recognizes a standby that is one commit ahead only if that one is ordinary.
            if commit.is_ordinary:
                self._tail.append(record)

        self.is_in_doubt = True
        self._log.append(record, written)
        self._apply(commit, record, buffers=buffers)

    def _apply(self, commit: Prepared, record: Record, *, buffers: bool) -> None:
        if buffers:
            if not self._applier.views.memtable.key_count:
                self.postpone_flush()
            self._applier.apply(commit)
        else:
            try:
                self._flush(commit)
            except (lmdb.DiskError, lmdb.MapFullError):
                if self._log.is_shared:
                    raise
                self._applier.apply(commit)  # it is durable; the next commits are refused until a flush succeeds
                self.is_full = True
        self.is_in_doubt = False
        self._tail.commit(record)
        self._watchers.notify(record.head.number)

    def _log_flushed(self, number: int, record: Record | None) -> None:
        """Log a commit that LMDB already has, for the cursors and for a restore of a damaged store."""
        if record is None:
            self._tail.reset(number)
            return
        self.is_in_doubt = True
        if self._log.reserve(record, self._segment_header):
            self._log.append(record, lambda: None)
        self.is_in_doubt = False
        self._tail.commit(record)

    def load(self, summed: Summed) -> bool:
        """Write a batch of a restore directly to LMDB. Return False if it needs an ordinary commit instead."""
        before = self._applier.recorder.history.head.chain
        if self._log.is_shared or (step := self._applier.load(summed)) is None:
            return False
        record, self.is_full = None, False
        if self._loaded_bytes < _LOADED_BYTES_MAX:
            record = Record(step.history.head, before, encode_writes(summed.writes() | step.records))
            self._loaded_bytes += len(record.data)
        self._log_flushed(step.history.head.number, record)
        return True

    def postpone_flush(self) -> None:
        self.flush_at_s = self._monotonic_s() + _FLUSH_AFTER_S

    def flush(self) -> None:
        if self._applier.views.memtable.key_count:
            self._flush(None)

    def _flush(self, commit: Prepared | None) -> None:
        self._applier.flush(commit)
        self.is_full = False

    def trim(self) -> None:
        """Let the log drop the commits that neither the store nor a cursor needs."""
        durable = self._applier.durable
        self._log.trim(durable if self._log.is_shared else min(durable, self._tail.start))


def _converts_checksums(draft: Draft) -> bool:
    return CHECKSUMS in draft.writes and draft.writes[CHECKSUMS] != draft.before[CHECKSUMS]
