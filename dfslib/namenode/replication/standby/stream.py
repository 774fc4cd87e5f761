"""Turns the log into the batches that one connection sends to a standby datanode (wire/log.py).

The datanode keeps the commits in files that each start with a `LogHeader`. A new file starts with each timeline,
and after 1 MiB if the archive has advanced. Whole files are deleted once they are archived.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import msgspec

from dfslib.namenode.replication.archive.cursor import ArchiveCursor
from dfslib.namenode.replication.archive.stretches import LogHeader, encode_commit
from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.replication.log.tail import LogTail, Trimmed
from dfslib.namenode.store.checkpoint_format import RUNS_KEPT
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.version import FORMAT_VERSION
from dfslib.wire.log import BATCH_BYTES, Append, Batch, Change, Keep
from dfslib.wire.positions import Position

_FILE_BYTES: Final = 1 << 20
"""Starting a file slows several commits, because their syncs must also record its name and its growth."""


@dataclass
class _File:
    name: str
    run: bytes
    archived: int
    """The archive's position when the file was started."""
    last: int
    size_bytes: int = 0


class StandbyStream:
    """Reads the log as a sequence of batches for one connection to a standby datanode.

    Use it on the event loop. The constructor and `next_batch` raise Trimmed if there is a gap between the archive and
    the log.
    """

    def __init__(
        self,
        engine: MetadataEngine,
        tail: LogTail,
        archive: ArchiveCursor,
        cluster_id: str,
        connection: str,
        wake: Callable[[], object],
    ) -> None:
        """Start reading the log after the last archived commit.

        `connection` is a random suffix for the standby's file names. `wake` is called in the commit thread when there
        are new commits.
        """
        if (start := archive.needed_after) is None:
            raise Trimmed("some commits are neither archived nor in the log")
        self._engine = engine
        self._tail = tail
        self._archive = archive
        self._cluster_id = cluster_id
        self._connection = connection
        self.epoch: Final = archive.epoch
        self._cursor = tail.cursor(start, wake, is_early=True)
        self._files: list[_File] = []
        self._has_replaced_older = False

    @property
    def position(self) -> int:
        """The last commit that has been put into a batch."""
        return self._cursor.position

    @property
    def is_current(self) -> bool:
        """Whether every durable commit has been put into a batch."""
        return self.position >= self._tail.committed

    @property
    def has_more(self) -> bool:
        """Whether the log has a commit that is in no batch yet. It may not be durable."""
        return self._cursor.position < self._tail.last

    def next_batch(self) -> Batch | None:
        """Return the next batch of commits and file deletions for the standby, or None if it is up to date."""
        if self._archive.epoch != self.epoch:
            raise Trimmed("a new epoch has begun")
        changes: list[Change] = []
        if records := self._cursor.read(BATCH_BYTES):
            changes += self._appends(records)
            self._cursor.advance(records[-1].head.number)
        if self._may_delete():
            self._files = [file for file in self._files if not self._is_obsolete(file)]
            self._has_replaced_older = True
            changes.append(Keep([file.name for file in self._files]))
        return Batch(self.epoch, changes) if changes else None

    def _may_delete(self) -> bool:
        if self._has_replaced_older:
            return bool(self._files) and self._is_obsolete(self._files[0])
        return self.is_current  # until then, files of earlier connections may have later commits

    def _is_finished(self, file: _File) -> bool:
        """The commits of a restore stay in one file, because the archive cannot advance before they are complete."""
        return file.size_bytes >= _FILE_BYTES and file.archived != self._archive.position

    def _is_obsolete(self, file: _File) -> bool:
        return file.last <= self._archive.position and (file is not self._files[-1] or self._is_finished(file))

    def _appends(self, records: list[Record]) -> list[Append]:
        by_name: dict[str, tuple[list[bytes], Record]] = {}
        for record in records:
            head, file = record.head, self._files[-1] if self._files else None
            if file is None or file.run != head.run or self._is_finished(file):
                name = f"{self.epoch:06}-{head.number:020}-{self._connection}"
                self._files.append(file := _File(name, head.run, self._archive.position, head.number))
                by_name[name] = [self._header(head.number)], record
            payloads = by_name[file.name][0] if file.name in by_name else []
            payloads.append(encode_commit(record))
            file.size_bytes += len(record.data)
            by_name[file.name], file.last = (payloads, record), head.number
        return [Append(name, payloads, self._position_of(last)) for name, (payloads, last) in by_name.items()]

    def _header(self, first: int) -> bytes:
        runs = tuple(run for run in self._engine.history.runs if run.first <= first)[-RUNS_KEPT:]
        return msgspec.msgpack.encode(LogHeader(self._cluster_id, self.epoch, FORMAT_VERSION, runs))

    def _position_of(self, record: Record) -> str:
        """Return the log position to report to the standby for a record.

        It is empty for commits from before the metadata was opened, because they may be part of an incomplete restore.
        """
        head = record.head
        is_served = head.number >= self._archive.opened_at
        return str(Position(self.epoch, head.number, head.run, head.chain)) if is_served else ""

    def close(self) -> None:
        self._cursor.close()
