"""Batch concurrent short reads from one datanode.

One request is in flight at a time, and reads that arrive meanwhile share the next one. A lone read is therefore not
delayed, and the cost per read falls as the load rises.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from dfslib.errors import DfsError, InputOutput, Unavailable
from dfslib.transfer.block_connection import Connection, DatanodeAnswer
from dfslib.wire import messages, routes
from dfslib.wire.reads import READ_BYTES_MAX, READS_MAX, BlockRange, answer_bytes, reads_url, split_answer

_CONTENT_RANGE: Final = re.compile(rb"bytes (\d+)-(\d+)/(\d+)")


class PendingRead(Protocol):
    def give_up(self) -> None:
        """Cancel the read. Its callback is not called."""

    def watch(self) -> None:
        """Start the stall timer: the read fails with Unavailable after STALL_TIMEOUT_S without progress."""


class ReadQueue:
    """The queue of short reads for one datanode.

    `take` returns an idle connection or None. `release` gets the connection back, with its response. `request` formats
    a request from a method, a path and header lines.
    """

    def __init__(
        self,
        url: str,
        take: Callable[[], Connection | None],
        release: Callable[[Connection, DatanodeAnswer], None],
        request: Callable[[str, str, str], bytes],
    ) -> None:
        self.url = url
        self._take = take
        self._release = release
        self._request = request
        self._waiting: deque[_Read] = deque()
        self._in_flight: _Batch | None = None

    def begin(self, wanted: BlockRange, done: Callable[[bytearray | DfsError], None]) -> PendingRead | None:
        """Start or queue a read, and call `done` once, later. Return None if no connection is available."""
        read = _Read(wanted, done)
        if self._in_flight is not None:
            self._waiting.append(read)
        elif not self._send([read]):
            return None
        return read

    def _send(self, reads: list[_Read]) -> bool:
        connection = self._take()
        if connection is None:
            return False
        self._in_flight = _Batch(reads, connection, self._ended)
        ranges = [read.wanted for read in reads]
        if len(ranges) == 1:
            ((block, start, end),) = ranges
            head = self._request("GET", routes.block(block), f"Range: bytes={start}-{end - 1}\r\n")
        else:
            head = self._request("GET", reads_url(ranges), "")
        most = answer_bytes(sum(one.size for one in ranges), len(ranges) if len(ranges) > 1 else 0)
        connection.begin(head, most, self._in_flight.end)
        return True

    def _ended(self, batch: _Batch, answer: DatanodeAnswer | DfsError | None) -> None:
        self._in_flight = None
        if isinstance(answer, DatanodeAnswer):
            self._release(batch.connection, answer)
            found = _results(answer, self.url, [read.wanted for read in batch.reads])
        else:
            batch.connection.abort()
            found = [answer or Unavailable("the read was cancelled")] * len(batch.reads)
        self._send_waiting()
        for read, one in zip(batch.reads, found, strict=True):
            read.complete(one)

    def _send_waiting(self) -> None:
        reads: list[_Read] = []
        size = 0
        while self._waiting and len(reads) < READS_MAX and size + self._waiting[0].wanted.size <= READ_BYTES_MAX:
            read = self._waiting.popleft()
            if read.is_awaited:
                reads.append(read)
                size += read.wanted.size
        if reads and not self._send(reads):
            reads += self._waiting
            self._waiting.clear()
            for read in reads:
                read.complete(Unavailable(f"there is no connection to {self.url}"))


class _Read:
    """One queued or in-flight read. `batch` is set while it is in flight."""

    def __init__(self, wanted: BlockRange, done: Callable[[bytearray | DfsError], None]) -> None:
        self.wanted = wanted
        self.is_awaited = True
        self.is_watched = False
        self.batch: _Batch | None = None
        self._done = done

    def complete(self, found: bytearray | DfsError) -> None:
        if self.is_awaited:
            self.is_awaited = False
            self._done(found)

    def give_up(self) -> None:
        self.is_awaited = False
        if self.batch is not None:
            self.batch.give_up_if_unwanted()

    def watch(self) -> None:
        """Enable the stall timeout for this read, starting when it is sent.

        While the read is queued, the timeouts of the reads ahead of it apply.
        """
        self.is_watched = True
        if self.batch is not None:
            self.batch.watch()


class _Batch:
    """A batch of short reads that are sent to a datanode in one request."""

    def __init__(
        self,
        reads: list[_Read],
        connection: Connection,
        ended: Callable[[_Batch, DatanodeAnswer | DfsError | None], None],
    ) -> None:
        self.reads = reads
        self.connection = connection
        self._ended = ended
        self._is_watched = False
        for read in reads:
            read.batch = self
            if read.is_watched:
                self.watch()

    def watch(self) -> None:
        if not self._is_watched:
            self._is_watched = True
            self.connection.watch()

    def give_up_if_unwanted(self) -> None:
        """Abort the request if all its reads are cancelled, so that a hung request does not block later reads."""
        if not any(read.is_awaited for read in self.reads):
            self.connection.give_up()
            self.end(None)

    def end(self, answer: DatanodeAnswer | DfsError | None) -> None:
        """Complete this batch of reads. `answer` is the datanode's response, an error, or None if the batch was
        cancelled.
        """
        for read in self.reads:
            read.batch = None
        self._ended(self, answer)


def _results(answer: DatanodeAnswer, url: str, ranges: Sequence[BlockRange]) -> Sequence[bytearray | DfsError]:
    """Split a response into the data or the error of each range."""
    try:
        if len(ranges) == 1:
            return [range_of(answer, url, ranges[0].start, ranges[0].end)]
        if answer.status != 200:
            raise error_of(answer)
        return split_answer(answer.body, ranges)
    except DfsError as error:
        return [error.again() for _ in ranges]


def range_of(answer: DatanodeAnswer, url: str, start: int, end: int) -> bytearray:
    """Return the body of a range response. Raises the datanode's error, or InputOutput for a wrong range."""
    if answer.status != 206:
        raise error_of(answer)
    match = _CONTENT_RANGE.fullmatch(answer.headers.get(b"content-range", b""))
    if not match or (int(match[1]), int(match[2]) + 1) != (start, min(end, int(match[3]))):
        raise InputOutput(f"{url} did not return the requested range {start}-{end - 1}")
    if len(answer.body) != int(match[2]) + 1 - start:
        raise InputOutput(f"{url} returned {len(answer.body)} bytes, which does not match its Content-Range")
    return answer.body


def error_of(answer: DatanodeAnswer) -> DfsError:
    """Decode a datanode's error response."""
    return messages.decode_error(bytes(answer.body), answer.status)
