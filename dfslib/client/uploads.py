"""Uploads in resumable parts, so that the time and size limits of proxies do not matter (docs/http-api.md).

A part is a chunked request that ends at a size limit or after PART_S, whichever comes first. Once the link has proved
fast, parts announce their length instead, because chunked encoding doubles the CPU time of the client. A 413
lowers the size limit; a part that is cut off lowers the time limit. The next part starts as soon as the previous one
has been sent: one body is on the wire at a time, while the datanodes sync the ones before it.

Sending a part twice is harmless, so every failure is retried with that part alone.
"""

from __future__ import annotations

import errno
import threading
from collections import deque
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from dfslib.client import remote_paths
from dfslib.client.bodies import PIECE_BYTES, Body, SourceFailed, Span
from dfslib.client.remote_paths import RemotePath
from dfslib.client.retrying import Timing
from dfslib.client.transport import CHANGE_ANSWER_S, HttpAnswer, HttpRequest, NoAnswer, Repeat, Transport
from dfslib.errors import DfsError
from dfslib.model import BLOCK_SIZE
from dfslib.wire.messages import PartBody, UploadBody

SINGLE_BYTES: Final = 8 << 20
"""A body up to this size is tried as one request, which saves two round trips and two commits."""
PART_S: Final = 10.0
"""The time limit for sending one request body: well below Traefik's default timeout of 60 s."""
_PART_MIN_S: Final = 0.25
_RECOVERY: Final = 1.05
"""The time limit grows by this factor with each stored part, because a namenode restart can lower it needlessly."""
_PART_SIZES: Final = (BLOCK_SIZE, 16 << 20, 4 << 20, 1 << 20, 256 << 10, 64 << 10)
"""Part sizes, tried in turn after each 413. nginx accepts 1 MiB by default. Each divides BLOCK_SIZE, so parts stay
aligned.
"""
_MEASURED_BYTES: Final = 16 << 20
"""The smallest part whose rate is measured. A smaller one may only have filled the socket's buffers."""
_IN_FLIGHT: Final = 3
"""Parts in flight: one being sent and two being synced, as within a single request to the namenode."""
_ABORT_S: Final = 2.0
"""The timeout for aborting an upload. It is short, because the namenode drops an abandoned upload anyway."""


class Limits:
    """The request size limits and upload rate that a client has observed so far. Shared by the client's threads."""

    def __init__(self) -> None:
        self.part_bytes = _PART_SIZES[0]
        self.single_bytes = SINGLE_BYTES
        self.rate_bytes_s = 0.0
        """The rate of the last part that was large enough to measure, or 0 if unknown."""

    def refused(self, size: int) -> bool:
        """Lower the request size limits after a body of `size` bytes was refused as too large.

        Return False if no smaller size is left to try.
        """
        smaller = next((one for one in _PART_SIZES if one < size), None)
        if smaller is None:
            return False
        self.part_bytes = min(self.part_bytes, smaller)
        self.single_bytes = min(self.single_bytes, smaller)
        return True


class _TooSlow(Exception):
    """A single-request upload was aborted because it was too slow."""


class _Single:
    """The request body of an upload that is sent in a single request.

    It aborts a transfer that is too slow, unless the namenode may already have received the whole body.
    """

    def __init__(self, body: Body, timing: Timing) -> None:
        self._body = body
        self._clock = timing.clock
        self.size, self.replayable = body.size, body.replayable
        self._count = 0
        self.may_be_stored = False
        self.was_cut = False

    def rewind(self) -> bool:
        self.may_be_stored |= self._count == self.size
        self.was_cut = self._count > 0 and not self.may_be_stored
        return not self.was_cut and self._body.rewind()

    def __iter__(self) -> Iterator[memoryview | bytes]:
        self._count, until_s = 0, self._clock() + PART_S
        for piece in self._body:
            self._count += len(piece)
            if self._count != self.size and self._clock() > until_s and not self.may_be_stored:
                raise SourceFailed(_TooSlow())
            yield piece


def send_single(transport: Transport, limits: Limits, request: HttpRequest, body: Body) -> HttpAnswer | None:
    """Upload `body` in one request. Return None, with nothing stored, if it must be sent in parts instead."""
    if not body.fits(limits.single_bytes):
        return None
    assert body.size is not None
    single = _Single(body, transport.timing)
    try:
        return transport.send(replace(request, body=single))
    except _TooSlow:
        limits.single_bytes = min(limits.single_bytes, PIECE_BYTES)
    except OSError as error:
        is_too_large = error.errno == errno.EMSGSIZE and not single.may_be_stored and limits.refused(body.size)
        if not (is_too_large or single.was_cut):
            raise
    body.rewind()
    return None


class Upload:
    """A multipart upload of the file at `path`. Call `begin`, then `finish`."""

    def __init__(self, transport: Transport, limits: Limits, body: Body, path: RemotePath) -> None:
        self._transport = transport
        self._body = body
        self._path = path
        self._id = ""
        self._source = _Source(body, limits, transport.timing)
        self._limits = limits
        self._copies: list[int] = []

    @property
    def replicas(self) -> int | None:
        """The lowest replica count among the uploaded parts, or None if there are none."""
        return min(self._copies, default=None)

    def begin(self, parameters: str, headers: Mapping[str, str]) -> None:
        """Start the multipart upload on the namenode.

        Raises the errors that a single-request upload would raise before its body is read.
        """
        size = "" if self._body.size is None else f"size={self._body.size - self._body.holes}"
        request = replace(self._request(_query("op=upload", size, parameters)), headers=headers)
        self._id = self._transport.decode(self._transport.send(request), UploadBody).upload

    def finish(self, parameters: str, headers: Mapping[str, str]) -> HttpAnswer:
        """Upload all parts of the file, then commit the multipart upload."""
        try:
            end = self._send_parts()
            size = end if self._body.size is None else self._body.size
            query = _query(f"op=commit&upload={self._id}&size={size}&holes={self._body.holes}", parameters)
            commit = replace(self._request(query), headers=headers, repeat=Repeat.ONCE)
            return self._transport.send(replace(commit, answer_timeout_s=CHANGE_ANSWER_S))
        except BaseException:
            self._source.stop()
            with suppress(NoAnswer, DfsError):
                abort = replace(self._request(f"op=abort&upload={self._id}"), answer_timeout_s=_ABORT_S)
                self._transport.attempt(abort)
            raise

    def _request(self, query: str) -> HttpRequest:
        return HttpRequest("POST", remote_paths.target(self._path, query), filename=remote_paths.given(self._path))

    def _send_parts(self) -> int:
        """Upload all parts concurrently, wait until they are stored, and return the offset at which the data ends."""
        running: deque[Future[None]] = deque()
        position = 0
        try:
            spans = self._body.spans()
            span = next(spans, None)
            while span is not None:
                current, position = span, span.start
                while position < current.end:
                    while running and (running[0].done() or len(running) >= _IN_FLIGHT):
                        self._transport.result(running.popleft())
                    sent: Future[int] = Future()
                    running.append(self._transport.start(partial(self._send_range, current, position, sent)))
                    if span is current:  # a pipe is read while the part before is sent
                        span = next(spans, None)
                    position = self._transport.result(sent)
        except SourceFailed as failure:
            raise failure.error from failure
        for part in running:
            self._transport.result(part)
        return position

    def _send_range(self, span: Span, start: int, sent: Future[int]) -> None:
        """Upload one part from `start`, in several requests if the size limit shrinks meanwhile.

        `sent` is completed with the part's end offset, or with the error.
        """
        try:
            while start < (sent.result() if sent.done() else span.end):
                part = _Part(self._source, span, start, sent)
                request = self._request(f"op=part&upload={self._id}&offset={start}")
                try:
                    answer = self._transport.send(replace(request, body=part, answer_timeout_s=CHANGE_ANSWER_S))
                except OSError as error:
                    if error.errno != errno.EMSGSIZE or not self._limits.refused(part.planned):
                        raise
                    part.undo_progress()
                    continue
                stored = self._transport.decode(answer, PartBody)
                if stored.size != part.count:
                    raise OSError(errno.EIO, f"the namenode received {stored.size} of a part's {part.count} bytes")
                self._copies.append(stored.replicas)
                self._source.part_s = min(PART_S, self._source.part_s * _RECOVERY)
                start += part.count
        except BaseException as error:
            if not sent.done():
                sent.set_exception(error)
            raise


def _query(*parameters: str) -> str:
    return "&".join(filter(None, parameters))


class _Source:
    """The data source and state shared by all parts of one multipart upload.

    A lock serialises reads of the file and calls of the progress callback.
    """

    def __init__(self, body: Body, limits: Limits, timing: Timing) -> None:
        self._body = body
        self.limits = limits
        self.clock = timing.clock
        self.part_s = PART_S
        self.is_stopped = False
        self._lock = threading.Lock()

    def stop(self) -> None:
        """Stop the upload: parts still in flight fail, and no longer read the caller's file or call its progress
        callback.
        """
        with self._lock:
            self.is_stopped = True

    def read(self, span: Span, offset: int, count: int) -> memoryview | bytes:
        with self._lock:
            if self.is_stopped:
                raise SourceFailed(OSError(errno.ECANCELED, "the upload was aborted"))
            return span.read(offset, count)

    def report(self, count: int) -> None:
        with self._lock:
            if count and not self.is_stopped:
                self._body.sent(count)


class _Part:
    """The request body of one upload part. If `size` is None, a slow transfer may end the part early.

    `sent` is completed with the end offset of the first attempt that finishes sending.
    """

    replayable = True

    def __init__(self, source: _Source, span: Span, start: int, sent: Future[int]) -> None:
        self._source = source
        self._span = span
        self._start = start
        self._sent = sent
        self._began_s = 0.0
        self._prepare()
        self.count = 0

    def _prepare(self) -> None:
        limits = self._source.limits
        end = self._sent.result() if self._sent.done() else self._span.end
        self.planned = min(end - self._start, limits.part_bytes - self._start % limits.part_bytes)
        is_quick = self.planned <= limits.rate_bytes_s * self._source.part_s
        self.size = self.planned if is_quick else None

    def undo_progress(self) -> None:
        """Subtract this part's bytes from the reported progress, because they will be sent again."""
        self._source.report(-self.count)
        self.count = 0

    def rewind(self) -> bool:
        source = self._source
        if self.count:  # a proxy's timeout may have ended it
            source.part_s = max(_PART_MIN_S, min(source.part_s, source.clock() - self._began_s) / 2)
            source.limits.rate_bytes_s = 0.0
        self.undo_progress()
        self._prepare()
        return not source.is_stopped

    def __iter__(self) -> Iterator[memoryview | bytes]:
        source = self._source
        self.undo_progress()
        self._began_s = source.clock()
        while self.count < self.planned:
            piece = source.read(self._span, self._start + self.count, min(PIECE_BYTES, self.planned - self.count))
            yield piece
            self.count += len(piece)
            source.report(len(piece))
            if self.size is None and source.clock() - self._began_s >= source.part_s:
                break
        elapsed_s = source.clock() - self._began_s
        if elapsed_s > 0 and (self.count >= _MEASURED_BYTES or elapsed_s >= source.part_s):
            source.limits.rate_bytes_s = self.count / elapsed_s
        if not self._sent.done():
            self._sent.set_result(self._start + self.count)
