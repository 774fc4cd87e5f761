"""The format and the names of checkpoint files and archived segments.

    header   a magic string, then a frame with a `Header`
    frames   kind, length, CRC32C and zlib-compressed MessagePack: sorted keys with their values, or whole commits
    end      a frame with the number of records, which reveals a truncated file

A checkpoint has every key at one commit. An archived segment, of kind "journal", has the writes of the commits `first`
to `last`. Each frame is verified before it is returned, and any deviation raises Damaged.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Annotated, BinaryIO, Final, NamedTuple, TypeVar

import msgspec
from crc32c import crc32c

from dfslib.tree.transactions.engine import KEY_MAX
from dfslib.tree.transactions.hash_chain import LINEAGE, RUNS, decode_lineage, decode_timelines
from dfslib.tree.transactions.history import History, Lineage, Timeline
from dfslib.version import FIRST_FORMAT, FORMAT_VERSION, too_new
from dfslib.wire.positions import Position
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import VersionNumber

T = TypeVar("T")

_MAGIC: Final = b"DFSmeta\n"
_FRAME: Final = struct.Struct("<cII")
_HEADER, _RECORDS, _END = b"h", b"r", b"e"
_FRAME_MAX: Final = 1 << 30
"""Larger than any real frame. It keeps a damaged length from exhausting memory."""
_UNPACKED_MAX: Final = 1 << 30
"""The limit of a decompressed frame. Older releases put 1,000 records of any size into one, which came to 440 MB for a
file written in 4 KiB pieces.
"""
FRAME_RECORDS: Final = 1000
FRAME_BYTES: Final = 8 << 20
"""A frame is full at either limit."""
_LEVEL: Final = 1
"""zlib's fastest level: the namenode's CPU time is scarcer than the datanodes' disk space."""

_NAME: Final = re.compile(r"(checkpoint|journal)-(\d{6})-(\d{20})(?:-(\d{20}))?", re.ASCII)

RUNS_KEPT: Final = 64
"""The number of timelines in a header. Each takes 30 bytes, and a segment is archived every few seconds."""

HEADER_BYTES: Final = 1 << 20
"""Larger than any header, which lists the timelines and the datanodes, at 36 bytes each."""

Record = tuple[Annotated[bytes, msgspec.Meta(min_length=1, max_length=KEY_MAX)], bytes]
"""A key and its value."""
Commit = tuple[int, list[tuple[bytes, bytes | None]]]
"""A commit's number and its writes. None means that the key is deleted."""


class Frame(NamedTuple):
    """A frame whose checksum has been verified."""

    kind: bytes
    checksum: int
    payload: bytes


class Damaged(Exception):
    """A checkpoint or an archived segment is invalid."""


class Torn(Damaged):
    """An archive file was truncated or corrupted after it was written, as opposed to written incorrectly."""


class TooNew(Damaged):
    """A newer release has written this file."""

    def __init__(self, format: int) -> None:
        super().__init__(too_new("it", format))
        self.format = format


class Header(msgspec.Struct, frozen=True, array_like=True):
    """The header of a checkpoint or an archived segment.

    - `time_ns`: the file has all commits of its range that were acknowledged before this time.
    - `format`: the store's format at commit `last`.
    - `nodes`: the datanodes that should hold a replica of the file.
    - `head`, `runs`: commit `last`, and the most recent timelines up to it.
    - `before`: the hash chain of the commit before `first`.

    The first release did not write the last three.
    """

    kind: str
    cluster_id: str
    epoch: int
    first: int
    last: int
    time_ns: int
    format: VersionNumber = FIRST_FORMAT
    nodes: tuple[str, ...] = ()
    head: Lineage | None = None
    runs: tuple[Timeline, ...] = ()
    before: bytes = b""

    @property
    def history(self) -> History | None:
        """The history at the file's last commit, or None if the header has none."""
        return None if self.head is None else History(self.head, self.runs)

    @property
    def position(self) -> Position | None:
        """The position of the file's last commit, or None if the header has no history."""
        return None if self.head is None else Position(self.epoch, self.last, self.head.run, self.head.chain)


class FileName(NamedTuple):
    """The parts of a file's name. `first` is 0 for a checkpoint."""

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
    """Parse the file name of a checkpoint or an archived segment. Return None for any other name."""
    match = _NAME.fullmatch(text)
    if match is None or (match[1] == "journal") != (match[4] is not None):
        return None
    first, last = (0, int(match[3])) if match[4] is None else (int(match[3]), int(match[4]))
    return FileName(match[1], int(match[2]), first, last) if first <= last else None


def name_of(header: Header) -> FileName:
    return FileName(header.kind, header.epoch, header.first, header.last)


class Encoder:
    """Encodes a checkpoint or an archived segment. Call `header`, then `records` repeatedly, then `end`."""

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
    """Write a whole archived segment. Raises OSError."""
    encoder = Encoder()
    file.write(encoder.header(header))
    for some in in_frames(commits, _size_of):
        file.write(encoder.records(some))
    file.write(encoder.end())


def in_frames(records: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Split records into lists that each fill a frame."""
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
    return sum([len(key) + len(value or b"") for key, value in commit[1]])


def lineage_in(commit: Commit) -> Lineage | None:
    """Return a commit's identity, or None if its release kept no hash chain. Raises InputOutput."""
    data = dict(commit[1]).get(LINEAGE)
    return None if data is None else decode_lineage(data)


def timeline_begun_in(commit: Commit) -> Timeline | None:
    """Return the timeline that began with a commit, if any. Raises InputOutput."""
    data = dict(commit[1]).get(RUNS)
    return None if data is None else decode_timelines(data)[-1]


def read_header(file: BinaryIO) -> Header:
    """Read the header, and leave the file positioned after it. Raises Damaged or TooNew."""
    if file.read(len(_MAGIC)) != _MAGIC:
        raise Torn("it is not a DFS metadata file")
    kind, _, payload = _read_frame(file)
    if kind != _HEADER:
        raise Damaged("it has no header")
    header = _decoded(payload, Header)
    if header.format > FORMAT_VERSION:
        raise TooNew(header.format)
    return header


class PackedFrames:
    """Iterates once over the compressed frames after a file's header. Iteration raises Damaged."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._records: int | None = None

    def __iter__(self) -> Iterator[Frame]:
        while (frame := _read_frame(self._file)).kind == _RECORDS:
            yield frame
        if frame.kind != _END:
            raise Damaged("a frame has an unknown kind")
        if self._file.read(1):
            raise Torn("it has data after its last frame")
        self._records = _decoded(frame.payload, int)

    def require_records(self, count: int) -> None:
        """After the iteration, raise Damaged unless the file's last frame states this number of records."""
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
    """Decode a decompressed frame of a checkpoint. Raises Damaged."""
    return _decoded(data, list[Record])


def unpacked(frame: Frame) -> bytes:
    """Decompress a frame. Raises Damaged."""
    unpacker = zlib.decompressobj()
    try:
        data = unpacker.decompress(frame.payload, _UNPACKED_MAX)
    except zlib.error as error:
        raise Damaged(f"a frame cannot be unpacked: {error}") from None
    if unpacker.unconsumed_tail:
        raise Damaged(f"a frame unpacks to more than {_UNPACKED_MAX} bytes")
    if not unpacker.eof or unpacker.unused_data:
        raise Damaged("a frame cannot be unpacked: its compressed data has the wrong length")
    return data


def _frame(kind: bytes, payload: bytes) -> bytes:
    return _FRAME.pack(kind, len(payload), crc32c(payload, crc32c(kind))) + payload


def _read_frame(file: BinaryIO) -> Frame:
    head = file.read(_FRAME.size)
    if len(head) != _FRAME.size:
        raise Torn("it is truncated")
    kind, length, checksum = _FRAME.unpack(head)
    if length > _FRAME_MAX:
        raise Torn("a frame has an impossible length")
    payload = file.read(length)
    if len(payload) != length:
        raise Torn("it is truncated")
    if crc32c(payload, crc32c(kind)) != checksum:
        raise Torn("a frame's checksum does not match")
    return Frame(kind, checksum, payload)


def _decoded(payload: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except UNDECODABLE as error:
        raise Damaged(f"a frame cannot be read: {error}") from None
