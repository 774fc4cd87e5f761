"""The log of a single namenode: segments (segments.py) in `log/`, with one record for each commit.

A record's sequence number is its commit's number. The first record of a segment carries a header that describes the
store before it, so that a restore can use the segment without the store. Commits that bypassed the log, on a full disk
or because of their size, leave a gap; the record after a gap starts a new segment.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import msgspec

from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.replication.log.segments import Segment, SegmentWriter
from dfslib.runtime.disk import NO_SPACE, Disk

FOLDER: Final = "log"


class _Stored(msgspec.Struct, frozen=True, array_like=True, gc=False):
    header: bytes | None
    record: Record
    check: bytes = segments.NO_CHECK


_decode = msgspec.msgpack.Decoder(_Stored).decode


class Stretch(NamedTuple):
    """A range of consecutive log records, with the last segment header that precedes them."""

    header: bytes
    records: list[Record]


class LogContents(NamedTuple):
    """What can be read of a log. `last_number` is that of the last commit known to have been in it."""

    stretches: list[Stretch]
    last_number: int

    def records(self) -> Iterator[Record]:
        return (record for stretch in self.stretches for record in stretch.records)


def read_log(folder: Path) -> LogContents:
    """Read the log in a metadata folder without changing it. Raises OSError."""
    return _contents(folder / FOLDER, _read_segments(folder / FOLDER))


def remove_log(folder: Path, disk: Disk) -> None:
    """Delete the log in a metadata folder, in one step. Raises OSError."""
    removed = folder / f"{FOLDER}.removed"
    shutil.rmtree(removed, ignore_errors=True)
    if (folder / FOLDER).exists():
        (folder / FOLDER).rename(removed)
        disk.sync_directory(folder)
        shutil.rmtree(removed)


class LocalLog:
    """The commit log of a single namenode: a record is committed once it is synced to the local disk.

    Implements `CommitLog`. Every method raises OSError.
    """

    is_shared = False
    is_replayed = True

    def __init__(self, folder: Path, disk: Disk, chance: Random) -> None:
        self._folder = folder / FOLDER
        self._disk = disk
        self._chance = chance
        self._writer = SegmentWriter(self._folder, disk)
        self._paths: list[Path] = []
        self._mark = b""
        self._chain: bytes | None = None
        """Of the last record in the open segment."""
        self._is_last_empty = False
        self._reserved = b""

    def open(self) -> LogContents:
        """Read the log, make what was read durable, and prepare to append to it."""
        found = _read_segments(self._folder)
        contents = _contents(self._folder, found)
        for segment in found:
            segments.write_repairs(segment, self._disk)
        while found and int(found[-1].path.stem) > contents.last_number:  # its first write was interrupted
            found.pop().path.unlink()
        self._paths = [segment.path for segment in found]
        if found and found[-1].records:
            last = contents.stretches[-1].records[-1]
            is_synced = segments.read_synced(self._folder) >= last.head.number
            self._writer.resume(found[-1].path, found[-1].records[-1], is_synced=is_synced)
            self._mark, self._chain = found[-1].mark, last.head.chain
        return contents

    def continues(self, record: Record) -> bool:
        return record.before == self._chain and self._writer.is_in_place()

    def reserve(self, record: Record, header: Callable[[], bytes] | None) -> bool:
        is_first = self._writer.is_full or not self.continues(record)
        if header is None:
            self._reserved = segments.encode(self._mark, _Stored(None, record))
            return not is_first and self._writer.has_space(len(self._reserved))
        mark = self._chance.randbytes(segments.MARK_BYTES) if is_first else self._mark
        self._reserved = segments.encode(mark, _Stored(header() if is_first else None, record))
        try:
            if is_first:
                self._begin_segment(record.head.number, mark)
            self._writer.reserve(len(self._reserved))
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            return False
        return True

    def _begin_segment(self, first: int, mark: bytes) -> None:
        if self._is_last_empty:  # there was no space for its first record
            self._paths.pop().unlink(missing_ok=True)
        self._chain, self._is_last_empty = None, False
        if not self._folder.exists():
            self._folder.mkdir()
            self._paths.clear()
        if not self._paths:
            self._disk.sync_directory(self._folder.parent)
        self._paths.append(self._writer.begin(first))
        self._mark, self._is_last_empty = mark, True

    def submit(self, record: Record, done: Callable[[Exception | None], None]) -> bool:
        return False

    def append(self, record: Record, written: Callable[[], None]) -> None:
        self._writer.write(self._reserved)
        written()
        self._writer.sync(record.head.number)
        self._chain, self._is_last_empty = record.head.chain, False

    def trim(self, number: int) -> None:
        while len(self._paths) > 1 and int(self._paths[1].stem) <= number + 1:
            if not self._folder.exists():  # deleted by hand; the next segment creates it again
                return
            self._writer.remove(self._paths.pop(0))

    def close(self) -> None:
        self._writer.close()


def _read_segments(folder: Path) -> list[Segment]:
    return [segments.read_segment(path) for path in segments.segment_paths(folder)]


def _contents(folder: Path, found: list[Segment]) -> LogContents:
    stretches: list[Stretch] = []
    header, chain, last_number = b"", None, segments.read_synced(folder)
    for segment in found:
        for stored in segment.records:
            decoded = _decode(stored.payload)
            record, header = decoded.record, header if decoded.header is None else decoded.header
            if record.before != chain:
                stretches.append(Stretch(header, []))
            stretches[-1].records.append(record)
            chain, last_number = record.head.chain, max(last_number, record.head.number)
    return LogContents(stretches, last_number)
