"""The files that metadata is copied in: bytes to structs and back, and their names. No I/O of its own.

    header   magic, then one frame with a `Header`
    frames   kind, length and CRC32C, then zlib of msgpack: keys and values in order, or whole commits
    end      a frame with the count of all records, so that a file that was cut off shows

A checkpoint is every key at one commit, a journal is what commits `first` to `last` changed. Reading is strict:
whatever is not exactly as written raises Damaged before anyone is given the frame.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Annotated, BinaryIO, Final, NamedTuple, TypeVar

import msgspec
from crc32c import crc32c

from dfslib.migrations import FIRST_FORMAT, too_new
from dfslib.namenode.metadata.engine import KEY_MAX
from dfslib.namenode.metadata.history import History, Lineage, Run
from dfslib.namenode.metadata.lineage import LINEAGE, RUNS, decode_lineage, decode_runs
from dfslib.version import FORMAT_VERSION
from dfslib.wire.positions import Position
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import VersionNumber

T = TypeVar("T")

_MAGIC: Final = b"DFSmeta\n"
_FRAME: Final = struct.Struct("<cII")
_HEADER, _RECORDS, _END = b"h", b"r", b"e"
_FRAME_MAX: Final = 1 << 30
"""Longer than any frame that is written: a length that was damaged asks for no memory."""
_UNPACKED_MAX: Final = 1 << 30
"""Bytes that a frame may unpack to, whoever has written it. The release before puts 1,000 records into each, whatever
their size: 440 MB of a file that was written in pieces of 4 KiB."""
FRAME_RECORDS: Final = 1000
FRAME_BYTES: Final = 8 << 20
"""Records or bytes with which a frame is full."""
_LEVEL: Final = 1
"""zlib's fastest: the namenode's time is dearer than the datanodes' disks."""

_NAME: Final = re.compile(r"(checkpoint|journal)-(\d{6})-(\d{20})(?:-(\d{20}))?", re.ASCII)

RUNS_KEPT: Final = 64
"""Runs that a header names: the journal of every few seconds has them, some 30 bytes each."""

HEADER_BYTES: Final = 1 << 20
"""More than any header has: it names the datanodes, some 36 bytes each, and the runs."""

Record = tuple[Annotated[bytes, msgspec.Meta(min_length=1, max_length=KEY_MAX)], bytes]
"""A key and its value."""
Commit = tuple[int, list[tuple[bytes, bytes | None]]]
"""A commit's number, and the keys that it changed; None for one that was deleted."""


class Frame(NamedTuple):
    """One whose payload is as its checksum says."""

    kind: bytes
    checksum: int
    payload: bytes


class Damaged(Exception):
    """A file of metadata is cut off or changed."""


class Torn(Damaged):
    """Its bytes are not those that were written. What is damaged otherwise was written wrongly."""


class TooNew(Damaged):
    """A newer release has written this file."""

    def __init__(self, format: int) -> None:
        super().__init__(too_new("it", format))
        self.format = format


class Header(msgspec.Struct, frozen=True, array_like=True):
    """`time_ns`: all commits that were acknowledged before then, in the file's range, are in it. `format`: of the
    store at the last of them. `nodes`: the datanodes that are to have a copy of it. `head` is commit `last`, `runs` the
    latest ones up to it, and `before` the chain of the commit before `first`; the first release wrote none of these
    three."""

    kind: str
    cluster_id: str
    epoch: int
    first: int
    last: int
    time_ns: int
    format: VersionNumber = FIRST_FORMAT
    nodes: tuple[str, ...] = ()
    head: Lineage | None = None
    runs: tuple[Run, ...] = ()
    before: bytes = b""

    @property
    def history(self) -> History | None:
        """Of what the file leads to; None where that is not told."""
        return None if self.head is None else History(self.head, self.runs)

    @property
    def position(self) -> Position | None:
        """What the file leads to; None where that is not told."""
        return None if self.head is None else Position(self.epoch, self.last, self.head.run, self.head.chain)


class FileName(NamedTuple):
    """What a file's name says of it. `first` of a checkpoint is 0."""

    kind: str
    epoch: int
    first: int
    last: int

    def __str__(self) -> str:
        numbers = f"{self.last:020}" if self.kind == "checkpoint" else f"{self.first:020}-{self.last:020}"
        return f"{self.kind}-{self.epoch:06}-{numbers}"

    @property
    def is_checkpoint(self) -> bool:
        return self.kind == "checkpoint"


def parse_name(text: str) -> FileName | None:
    """None where it is no name of ours."""
    match = _NAME.fullmatch(text)
    if match is None or (match[1] == "journal") != (match[4] is not None):
        return None
    first, last = (0, int(match[3])) if match[4] is None else (int(match[3]), int(match[4]))
    return FileName(match[1], int(match[2]), first, last) if first <= last else None


def name_of(header: Header) -> FileName:
    return FileName(header.kind, header.epoch, header.first, header.last)


class Encoder:
    """The bytes of one file: `header`, then `records` any number of times, then `end`."""

    def __init__(self) -> None:
        self._count = 0

    def header(self, header: Header) -> bytes:
        return _MAGIC + _frame(_HEADER, msgspec.msgpack.encode(header))

    def records(self, records: Sequence[Record] | Sequence[Commit]) -> bytes:
        self._count += len(records)
        return _frame(_RECORDS, zlib.compress(msgspec.msgpack.encode(records), _LEVEL))

    def end(self) -> bytes:
        return _frame(_END, msgspec.msgpack.encode(self._count))


def write_journal(file: BinaryIO, header: Header, commits: Sequence[Commit]) -> None:
    """All of a journal's file. Raises OSError."""
    encoder = Encoder()
    file.write(encoder.header(header))
    for some in in_frames(commits, _size_of):
        file.write(encoder.records(some))
    file.write(encoder.end())


def in_frames(records: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """The records in lists that each fill a frame."""
    frame: list[T] = []
    size = 0
    for record in records:
        frame.append(record)
        size += size_of(record)
        if len(frame) == FRAME_RECORDS or size >= FRAME_BYTES:
            yield frame
            frame, size = [], 0
    if frame:
        yield frame


def _size_of(commit: Commit) -> int:
    return sum(len(key) + len(value or b"") for key, value in commit[1])


def commit_of(number: int, writes: Mapping[bytes, bytes | None]) -> Commit:
    return number, list(writes.items())


def lineage_in(commit: Commit) -> Lineage | None:
    """What the engine recorded of a commit; None of a release without lineage. Raises InputOutput."""
    data = dict(commit[1]).get(LINEAGE)
    return None if data is None else decode_lineage(data)


def run_begun_in(commit: Commit) -> Run | None:
    """The run that began with a commit, where one did. Raises InputOutput."""
    data = dict(commit[1]).get(RUNS)
    return None if data is None else decode_runs(data)[-1]


def read_header(file: BinaryIO) -> Header:
    """Raises Damaged, TooNew. The file is left behind the header."""
    if file.read(len(_MAGIC)) != _MAGIC:
        raise Torn("it does not begin as a file of metadata does")
    kind, _, payload = _read_frame(file)
    if kind != _HEADER:
        raise Damaged("it has no header")
    header = _decoded(payload, Header)
    if header.format > FORMAT_VERSION:
        raise TooNew(header.format)
    return header


class PackedFrames:
    """The frames of records behind a file's header, to be gone through once. That raises Damaged."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._records: int | None = None

    def __iter__(self) -> Iterator[Frame]:
        while (frame := _read_frame(self._file)).kind == _RECORDS:
            yield frame
        if frame.kind != _END:
            raise Damaged("a frame is of no known kind")
        if self._file.read(1):
            raise Torn("something stands behind its end")
        self._records = _decoded(frame.payload, int)

    def require_records(self, count: int) -> None:
        """Behind the last one: raise Damaged unless the file has as many records as the caller has found."""
        if count != self._records:
            raise Damaged("records are missing")


def read_records(file: BinaryIO) -> Iterator[list[Record]]:
    """Yield the records of each frame of a checkpoint whose header has been read. Raises Damaged."""
    return _read_frames(file, list[Record])


def read_commits(file: BinaryIO) -> Iterator[list[Commit]]:
    """Yield the commits of each frame of an archived segment whose header has been read. Raises Damaged."""
    return _read_frames(file, list[Commit])


def _read_frames(file: BinaryIO, kind: type[list[T]]) -> Iterator[list[T]]:
    frames, count = PackedFrames(file), 0
    for frame in frames:
        items = _decoded(unpacked(frame), kind)
        count += len(items)
        yield items
    frames.require_records(count)


def records_in(data: bytes) -> list[Record]:
    """Of a checkpoint's frame that is `unpacked`. Raises Damaged."""
    return _decoded(data, list[Record])


def unpacked(frame: Frame) -> bytes:
    """Raises Damaged."""
    unpacker = zlib.decompressobj()
    try:
        data = unpacker.decompress(frame.payload, _UNPACKED_MAX)
    except zlib.error as error:
        raise Damaged(f"a frame cannot be unpacked: {error}") from None
    if unpacker.unconsumed_tail:
        raise Damaged(f"a frame unpacks to more than {_UNPACKED_MAX} bytes")
    if not unpacker.eof or unpacker.unused_data:
        raise Damaged("a frame cannot be unpacked: it does not end where it is to")
    return data


def _frame(kind: bytes, payload: bytes) -> bytes:
    return _FRAME.pack(kind, len(payload), crc32c(payload, crc32c(kind))) + payload


def _read_frame(file: BinaryIO) -> Frame:
    head = file.read(_FRAME.size)
    if len(head) != _FRAME.size:
        raise Torn("it is cut off")
    kind, length, checksum = _FRAME.unpack(head)
    if length > _FRAME_MAX:
        raise Torn("a frame has an impossible length")
    payload = file.read(length)
    if len(payload) != length:
        raise Torn("it is cut off")
    if crc32c(payload, crc32c(kind)) != checksum:
        raise Torn("a frame's checksum does not match")
    return Frame(kind, checksum, payload)


def _decoded(payload: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except UNDECODABLE as error:
        raise Damaged(f"a frame cannot be read: {error}") from None
