"""Request bodies: bytes or binary files that are streamed, and rewound for a retry if possible.

A failure to read the source differs from a connection failure: it must not be retried, and the truncated body must not
look complete.
"""

from __future__ import annotations

import errno
import io
import os
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import BinaryIO, Final, NamedTuple, Protocol

PIECE_BYTES: Final = 256 << 10
"""The chunk size: large enough to make system calls negligible, small enough to stay in the CPU's cache."""
KEPT_BYTES: Final = 16 << 20
"""How much of a pipe is buffered in memory for retries. A pipe is not spooled to disk, because it may not fit."""

LocalFile = str | os.PathLike[str] | BinaryIO
"""A path, or a binary file."""
Data = bytes | bytearray | memoryview | BinaryIO
Sent = Callable[[int], None]


class SourceFailed(Exception):
    """Reading the source failed. Not an OSError, which the HTTP library would treat as a connection failure."""

    def __init__(self, error: BaseException) -> None:
        self.error = error
        super().__init__(str(error))


class Payload(Protocol):
    """A request body: an iterable of chunks, which may be rewound for a retry."""

    @property
    def size(self) -> int | None: ...
    @property
    def replayable(self) -> bool: ...
    def rewind(self) -> bool: ...
    def __iter__(self) -> Iterator[memoryview | bytes]: ...


class Span(NamedTuple):
    """Bytes [start, end) of a body. `read(offset, count)` returns 1 to `count` of them, or raises SourceFailed."""

    start: int
    end: int
    read: Callable[[int, int], memoryview | bytes]


class Body:
    """A request body that streams `data` from its current position. `size` is None if it is unknown.

    `sent(n)` is called with the size of each chunk sent, and with a negative number when the body is rewound. Raises
    TypeError for text.

    `ranges`: the sorted (start, end) offsets of the data in a sparse source, which must be able to seek. The rest are
    holes, which an upload in parts skips and does not report to `sent`. Each range takes at least one request.
    """

    def __init__(
        self,
        data: Data,
        sent: Sent | None = None,
        size: int | None = None,
        ranges: Sequence[tuple[int, int]] | None = None,
    ) -> None:
        if isinstance(data, str) or not (isinstance(data, (bytes, bytearray, memoryview)) or hasattr(data, "read")):
            raise TypeError(f"a bytes-like object or a binary file is required, not {type(data).__name__!r}")
        self.sent = sent or (lambda _count: None)
        self._ranges = ranges
        self._done = 0
        self._started = False
        self._view: memoryview | None = None
        self._file: BinaryIO | None = None
        self._start: int | None = None
        self._kept: bytearray | None = None
        """Everything read so far from an unseekable file, or None once that exceeds KEPT_BYTES."""
        self._has_ended = False
        """Whether the file has returned EOF. A terminal does so only once."""
        if isinstance(data, (bytes, bytearray, memoryview)):
            self._view = memoryview(data).cast("B") if len(data) else memoryview(b"")
            self.size: int | None = len(self._view)
            return
        self._file, self.size = data, size
        if _seekable(data):
            self._start = data.tell()
            if size is None:
                self.size = data.seek(0, io.SEEK_END) - self._start
                data.seek(self._start)
        else:
            self._kept = bytearray()

    @property
    def replayable(self) -> bool:
        """Whether the whole body can be resent for a retry: true if the source is in memory or can seek."""
        return self._file is None or self._start is not None

    @property
    def holes(self) -> int:
        """The total size in bytes of the holes in a sparse source, which are not uploaded."""
        if self._ranges is None or self.size is None:
            return 0
        return self.size - sum(end - start for start, end in self._ranges)

    def fits(self, limit: int) -> bool:
        """Return whether the body is at most `limit` bytes long and has no holes.

        If the size is unknown, as for a pipe, the source is read into a buffer to find out. `limit` must be below
        KEPT_BYTES.
        """
        while self.size is None and self._kept is not None and len(self._kept) <= limit:
            try:
                piece = b"" if self._has_ended else self._read(PIECE_BYTES)
            except SourceFailed as failure:
                raise failure.error from failure
            self._kept += piece
            if not piece:
                self._has_ended, self.size = True, len(self._kept)
        return self.size is not None and self.size <= limit and not self.holes

    def spans(self) -> Iterator[Span]:
        """Split the body into byte ranges for an upload in parts, and yield them. Raises SourceFailed.

        The ranges may be read in any order, but by only one thread at a time. A pipe is read into memory, KEPT_BYTES at
        a time.
        """
        if self.replayable:
            assert self.size is not None
            self._started = True
            read = self._read_at if self._view is None else partial(_slice, [self._view], [0])
            ranges = [(0, self.size)] if self._ranges is None else self._ranges
            yield from (Span(start, end, read) for start, end in ranges if start < end)
            return
        self._started = True
        pieces: list[bytes] = []
        offsets = [0]  # the start of each piece, then the end of the last
        for piece in self._pieces():
            rest = bytes(piece)
            while rest:
                space = offsets[0] + KEPT_BYTES - offsets[-1]
                pieces.append(rest[:space])
                offsets.append(offsets[-1] + len(pieces[-1]))
                rest = rest[space:]
                if len(pieces[-1]) == space:
                    yield Span(offsets[0], offsets[-1], partial(_slice, pieces, offsets))
                    pieces, offsets = [], offsets[-1:]
        if pieces:
            yield Span(offsets[0], offsets[-1], partial(_slice, pieces, offsets))

    def _read_at(self, offset: int, count: int) -> bytes:
        assert self._file is not None
        assert self._start is not None
        try:
            if self._file.tell() != self._start + offset:
                self._file.seek(self._start + offset)
        except Exception as error:
            raise SourceFailed(error) from error
        if piece := self._read(count):
            return piece
        raise SourceFailed(OSError(errno.EIO, f"the source ended after {offset} of its {self.size} bytes"))

    def rewind(self) -> bool:
        """Rewind the body to its start for a retry. Return False if the source cannot seek and is not buffered."""
        if self._started and self._file is not None and self._kept is None:
            if self._start is None:
                return False
            self._file.seek(self._start)
            self._has_ended = False
        if self._done:
            self.sent(-self._done)
        self._done, self._started = 0, False
        return True

    def __iter__(self) -> Iterator[memoryview | bytes]:
        if self._started and not self.rewind():  # an adapter with retries of its own
            raise SourceFailed(OSError(errno.ESPIPE, "cannot send the request again: its source cannot seek"))
        self._started = True
        for piece in self._pieces():
            yield piece
            self._done += len(piece)
            self.sent(len(piece))

    def _pieces(self) -> Iterator[memoryview | bytes]:
        if self._view is not None:
            yield from _cut(self._view)
            return
        left = None if self.size is None else self.size - len(self._kept or b"")
        yield from _cut(memoryview(bytes(self._kept or b"")))
        while not self._has_ended and (left is None or left > 0):
            piece = self._read(PIECE_BYTES if left is None else min(left, PIECE_BYTES))
            if not piece:
                self._has_ended = True
                break
            self._keep(piece)
            if left is not None:
                left -= len(piece)
            yield piece
        if left:
            raise SourceFailed(OSError(errno.EIO, f"the source ended {left} bytes before its announced size"))

    def _keep(self, piece: bytes) -> None:
        if self._kept is not None and len(self._kept) + len(piece) <= KEPT_BYTES:
            self._kept += piece
        else:
            self._kept = None

    def _read(self, count: int) -> bytes:
        assert self._file is not None
        try:
            piece = self._file.read(count)
        except Exception as error:
            raise SourceFailed(error) from error
        if piece is None:
            raise SourceFailed(BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)))
        if not isinstance(piece, (bytes, bytearray, memoryview)):
            raise SourceFailed(TypeError(f"a binary file is required; read() returned {type(piece).__name__!r}"))
        return bytes(piece) if isinstance(piece, bytearray) else piece


def _slice(pieces: Sequence[bytes | memoryview], offsets: Sequence[int], offset: int, count: int) -> memoryview:
    """Return up to `count` bytes from the piece that contains `offset`. `offsets`: where each piece starts."""
    index = bisect_right(offsets, offset) - 1
    return memoryview(pieces[index])[offset - offsets[index] :][:count]


def _cut(view: memoryview) -> Iterator[memoryview]:
    return (view[start : start + PIECE_BYTES] for start in range(0, len(view), PIECE_BYTES))


def _seekable(file: BinaryIO) -> bool:
    seekable = getattr(file, "seekable", None)
    return bool(seekable and seekable())
