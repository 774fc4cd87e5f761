"""Segment files: the on-disk form of the local log and of a Raft member's log.

    NUMBER.log   records, each written with one write and one sync. NUMBER is the sequence number of the first one.
                 A record is a frame (wire/frames.py) of a 16-byte mark, a MessagePack array and a CRC32 of both.
                 Zeros follow the last record, so that most syncs need not change the file's size.
    synced       the sequence number of the last record known to be durable. It is not synced itself.

The mark is unknown to clients, so records can be found after a damaged one without being confused with file contents.
A record with one flipped bit is repaired: the frame's CRC32C locates the bit and the CRC32 confirms the result. An
unreadable last record was torn by a power cut and never acknowledged, unless `synced` includes it.
"""

from __future__ import annotations

import contextlib
import logging
import os
import zlib
from io import BytesIO
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from dfslib.runtime.disk import NO_SPACE, Disk, write_at
from dfslib.runtime.logs import event
from dfslib.wire.frames import frame, one_bit_away, read_frames

log = logging.getLogger("dfs.log")

MARK_BYTES: Final = 16
NO_CHECK: Final = bytes(4)
"""The default of a record struct's last field. `encode` puts the CRC32 there."""
_FRAME_HEAD_BYTES: Final = 8
_RECORD_MAX: Final = 1 << 32
_SEGMENT_BYTES: Final = 4 << 20
"""A segment of this size is full. The log is trimmed in whole segments."""
_AHEAD_BYTES: Final = 1 << 20
"""Zeros written at a time. After `fallocate`, each sync would also have to mark an extent as written."""
_PAGE_BYTES: Final = 4096
_SYNCED: Final = "synced"

_encode_into = msgspec.msgpack.Encoder().encode_into


class Stored(NamedTuple):
    """A record's MessagePack, and the offsets at which its frame starts and ends."""

    payload: bytes
    start: int
    end: int


class Segment(NamedTuple):
    """The readable records of a file. `repairs` are corrected frames, by offset, that are not written back yet."""

    path: Path
    mark: bytes
    records: list[Stored]
    repairs: dict[int, bytes]


def segment_paths(folder: Path) -> list[Path]:
    return sorted(folder.glob("[0-9]" * 20 + ".log"))


def segment_path(folder: Path, first: int) -> Path:
    return folder / f"{first:020d}.log"


def encode(mark: bytes, record: msgspec.Struct) -> bytes:
    """Encode a record as a checksummed frame that starts with `mark`. Its last field must be NO_CHECK."""
    payload = bytearray(mark)
    _encode_into(record, payload, len(mark))
    payload[-len(NO_CHECK) :] = _check_of(payload)
    return frame(payload)


def read_segment(path: Path, mark: bytes | None = None) -> Segment:
    """Read every intact record, also after a damaged one. `mark` defaults to the first record's. Raises OSError."""
    content = bytearray(path.read_bytes())  # not mapped: a read error would then kill the process
    repairs = _repair(content)
    file, at, records = BytesIO(content), 0, []
    if mark is None:
        mark = bytes(content[_FRAME_HEAD_BYTES : _FRAME_HEAD_BYTES + MARK_BYTES])  # even if that record is damaged
    while len(mark) == MARK_BYTES and any(mark) and (found := content.find(mark, at)) >= 0:
        start = file.seek(max(found - _FRAME_HEAD_BYTES, 0))
        payload = next(read_frames(file, _RECORD_MAX), b"")
        at = found + 1
        if payload.startswith(mark):
            at = file.tell()
            records.append(Stored(payload[len(mark) :], start, at))
    return Segment(path, mark, records, repairs)


def write_repairs(segment: Segment, disk: Disk) -> None:
    """Write the repaired records back, durably. Raises OSError."""
    for at, data in segment.repairs.items():
        with segment.path.open("r+b") as file:
            write_at(file.fileno(), data, at)
            disk.sync_data(file.fileno())
        log.warning(event("repaired a flipped bit in the log", path=segment.path, record_at=at))


def read_synced(folder: Path) -> int:
    """Return the sequence number of the last record known to be durable, or 0. Raises OSError."""
    try:
        data = (folder / _SYNCED).read_bytes()
    except FileNotFoundError:
        return 0
    return int.from_bytes(next(read_frames(BytesIO(data), 8), b""), "little")


class SegmentWriter:
    """Appends to the last segment of a folder, from one thread at a time. Every method raises OSError."""

    def __init__(self, folder: Path, disk: Disk) -> None:
        self._folder = folder
        self._disk = disk
        self._path = ""
        self._fd = self._synced_fd = -1
        self._end = self._allocated = 0
        self._has_grown = self._is_new = False

    @property
    def is_full(self) -> bool:
        return self._end > _SEGMENT_BYTES

    def is_in_place(self) -> bool:
        """Return whether a segment is open and has not been deleted or renamed, which would lose its writes."""
        return self._fd >= 0 and os.access(self._path, os.F_OK)

    def resume(self, path: Path, last: Stored, *, is_synced: bool) -> None:
        """Continue an existing segment after its `last` record, and make what was read from it durable."""
        if not is_synced and last.start == 0:  # the sync of its name may have failed, too
            try:
                self._disk.replace_file(path, path.read_bytes()[: last.end], private=True)
            except OSError as error:
                if error.errno not in NO_SPACE:  # a full disk must not prevent a start
                    raise
        self._open(path, 0)
        os.ftruncate(self._fd, last.end)
        if not is_synced:  # after a failed sync the kernel treats the pages as clean (runtime/disk.py)
            write_at(self._fd, os.pread(self._fd, last.end - last.start, last.start), last.start)
        self._end = self._allocated = last.end
        self._disk.sync_data(self._fd)
        self._disk.sync_directory(self._folder)

    def begin(self, first: int) -> Path:
        """Create the segment whose first record has this sequence number."""
        path = segment_path(self._folder, first)
        self._open(path, os.O_CREAT | os.O_EXCL)
        self._is_new = True
        return path

    def has_space(self, size: int) -> bool:
        return self._end + size <= self._allocated

    def reserve(self, size: int) -> None:
        """Allocate space for a record. A failure leaves only zeros behind."""
        if not self.has_space(size):
            wanted = _whole_pages(self._end + size + _AHEAD_BYTES)
            try:
                write_at(self._fd, bytes(wanted - self._allocated), self._allocated)
            except OSError:
                with contextlib.suppress(OSError):  # the store may need the last free space
                    os.ftruncate(self._fd, self._allocated)
                raise
            self._allocated, self._has_grown = wanted, True

    def write(self, data: bytes) -> None:
        """Append a record. It survives the end of this process, but not yet a power cut."""
        self.reserve(len(data))
        end = self._end + len(data)
        write_at(self._fd, data.ljust(_whole_pages(end) - self._end, b"\0"), self._end)  # no page has to be read first
        self._end = end

    def sync(self, number: int) -> None:
        """Make the record just written, which has this sequence number, durable. After a failure, write no more."""
        self._disk.sync_data(self._fd)
        if self._is_new:
            self._disk.sync_directory(self._folder)
        if self._has_grown:  # the kernel caches the zeros in folios of megabytes, and would walk one for each sync
            os.posix_fadvise(self._fd, 0, 0, os.POSIX_FADV_DONTNEED)
        self._has_grown = self._is_new = False
        try:
            if self._synced_fd < 0:
                self._synced_fd = os.open(self._folder / _SYNCED, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            os.pwrite(self._synced_fd, frame(number.to_bytes(8, "little")), 0)
        except OSError as error:
            if error.errno not in NO_SPACE:  # `synced` may lag anyway
                raise

    def remove(self, path: Path) -> None:
        """Delete the oldest segment, durably: if it came back without its successor, the gap would look like damage."""
        path.unlink(missing_ok=True)
        self._disk.sync_directory(self._folder)

    def close(self) -> None:
        for fd in (self._fd, self._synced_fd):
            if fd >= 0:
                os.close(fd)
        self._fd = self._synced_fd = -1

    def _open(self, path: Path, flags: int) -> None:
        self.close()
        self._fd = os.open(path, os.O_RDWR | os.O_CLOEXEC | flags, 0o600)
        self._path, self._end, self._allocated = str(path), 0, 0


def _whole_pages(size: int) -> int:
    return size + -size % _PAGE_BYTES


def _check_of(payload: bytes | bytearray) -> bytes:
    """Return the CRC32 that ends a record and confirms a one-bit repair.

    It uses another polynomial than the frame's CRC32C, which proves nothing once it has been used to locate the bit.
    """
    return zlib.crc32(memoryview(payload)[: -len(NO_CHECK)]).to_bytes(len(NO_CHECK), "little")


def _repair(content: bytearray) -> dict[int, bytes]:
    """Correct the records that have one flipped bit, up to the first with worse damage. Return their frames."""
    repairs: dict[int, bytes] = {}
    at = 0
    while True:
        file = BytesIO(data := bytes(content))
        file.seek(at)
        for _ in read_frames(file, _RECORD_MAX):
            at = file.tell()
        payload = next((one for one in one_bit_away(data, at) if one.endswith(_check_of(one))), None)
        if payload is None:
            return repairs
        repairs[at] = content[at : at + _FRAME_HEAD_BYTES + len(payload)] = frame(payload)
