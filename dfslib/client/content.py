"""Stream a file's content from the datanode that the namenode names, with failover.

An interrupted read resumes at the same byte on another datanode, and only for the same version (`If-Range`). At most
one chunk is held in memory.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Generator, Iterator
from typing import Final

import urllib3.exceptions

from dfslib.client import remote_paths
from dfslib.client.connections import Response
from dfslib.client.remote_paths import RemotePath
from dfslib.client.sources import Interrupted, Sources
from dfslib.client.transport import NoAnswer, Transport, error_of, failure_of, os_error, read_all
from dfslib.errors import RangeNotSatisfiable

PIECE_BYTES: Final = 256 << 10
STALL_S: Final = 10.0
"""Switch to another datanode after this long without data: the process or its disk hangs."""
_REFUSALS_MAX: Final = 3
"""Retries after a permanent error. A datanode may return one because the file was replaced after the redirect."""
_CONTENT_RANGE: Final = re.compile(r"bytes (?:(\d+)-(\d+)|\*)/(\d+|\*)", re.ASCII | re.IGNORECASE)


class ContentChanged(OSError):
    """The file's content changed after reading began. The errno is ESTALE."""

    def __init__(self, filename: str | bytes) -> None:
        super().__init__(errno.ESTALE, "the content changed while it was read", filename)


class RemoteContent:
    """A reader for one version of a file. `etag` and `size` are known once the first chunk has arrived.

    If `etag` is given, reading any other version raises ContentChanged.
    """

    def __init__(self, transport: Transport, path: RemotePath, etag: str = "") -> None:
        self._transport = transport
        self._filename = remote_paths.given(path)
        self._sources = Sources(transport, remote_paths.target(path), self._filename)
        self.etag = etag
        self.size: int | None = None

    def locate(self) -> None:
        """Ask the namenode where the file can be read. Raises IsADirectoryError, FileNotFoundError, ..."""
        retries = self._transport.retries()
        while True:
            try:
                self._sources.locate()
                return
            except Interrupted as failure:
                if not retries.pause(failure.reason):
                    raise failure.as_os_error(self._filename) from failure

    def pieces(self, start: int = 0, end: int | None = None) -> Generator[bytes, None, None]:
        """Yield the bytes from `start` up to `end` (default: the end of the file) in chunks.

        Raises ContentChanged, the OSError that a server reports, or ConnectionError if none responds in time.
        """
        retries = self._transport.retries()
        position = start
        refusals = 0
        while True:
            try:
                for piece in self._once(position, end):
                    position += len(piece)
                    refusals = 0
                    retries.progressed()
                    self._sources.served()
                    yield piece
                return
            except Interrupted as failure:
                self._sources.failed()
                refusals += failure.final
                if refusals > _REFUSALS_MAX or not retries.pause(failure.reason):
                    raise failure.as_os_error(self._filename) from failure

    def _once(self, start: int, end: int | None) -> Iterator[bytes]:
        """Request the file's bytes [start, end) from one datanode, and yield them in chunks.

        Raises Interrupted if the read should be retried on another datanode.
        """
        headers = {}
        if start or end is not None:
            headers["Range"] = f"bytes={start}-{'' if end is None else end - 1}"
            if self.etag:
                headers["If-Range"] = self.etag
        url, response = self._sources.get(headers, min(STALL_S, self._transport.timeout_s))
        try:
            stop = self._examine(response, url, start, end)
            if stop is None:
                return
            left = stop - start
            while left > 0:
                piece = _read(response, url, min(left, PIECE_BYTES))
                left -= len(piece)
                yield piece
        finally:
            response.close()

    def _examine(self, response: Response, url: str, start: int, end: int | None) -> int | None:
        """Validate a response and return the offset at which its data ends, or None if `start` is past EOF."""
        status = response.status_code
        if status >= 400 and status != 416:
            raise _refusal(response, url)
        found = _CONTENT_RANGE.fullmatch(response.headers.get("Content-Range", "").strip())
        if status == 416:
            read_all(response, url)
            if self.etag and response.headers.get("ETag", self.etag) != self.etag:
                raise ContentChanged(self._filename)
            if self.size is None and found and found[3] != "*":
                self.size = int(found[3])
            if self.size is not None and start >= self.size:
                return None
            raise os_error(RangeNotSatisfiable(f"{url} refused the range"), self._filename)
        etag = response.headers.get("ETag", "")
        if (self.etag and etag != self.etag) or (start and status != 206):
            raise ContentChanged(self._filename)
        if status == 206:
            if not found or found[1] is None or int(found[1]) != start or found[3] == "*":
                raise Interrupted(_malformed(url, "a range that was not requested"))
            size, stop = int(found[3]), int(found[2]) + 1
        elif status == 200 and response.headers.get("Content-Length", "").isdigit():
            size = int(response.headers["Content-Length"])
            stop = size if end is None else min(size, end)
        else:
            raise Interrupted(_malformed(url, f"status {status} or no length"))
        self.etag, self.size = etag, size
        return stop


def _refusal(response: Response, url: str) -> Interrupted:
    """Convert a datanode's error response to Interrupted: another datanode or a fresh redirect may succeed."""
    try:
        return Interrupted(error_of(response, read_all(response, url), url))
    except NoAnswer as failure:
        return Interrupted(failure)


def _malformed(url: str, what: str) -> NoAnswer:
    return NoAnswer(url, f"answered with {what}", never_sent=False, number=errno.EPROTO)


def _read(response: Response, url: str, count: int) -> bytes:
    """Read 1 to `count` bytes of a response. Raises Interrupted if the body ends early."""
    try:
        piece = bytes(response.raw.read(count, decode_content=False))
    except (urllib3.exceptions.HTTPError, OSError) as error:
        raise Interrupted(failure_of(error, url)) from error
    if not piece:
        raise Interrupted(NoAnswer(url, "the body ended early", never_sent=False, number=errno.ECONNRESET))
    return piece
