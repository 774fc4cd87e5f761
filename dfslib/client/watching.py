"""Stream change events from `GET /events`, resuming after a lost connection."""

from __future__ import annotations

import errno
import os
from collections import deque
from collections.abc import Iterator
from typing import Final, Self

import urllib3.exceptions

from dfslib.client import remote_paths
from dfslib.client.connections import Response
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import Result
from dfslib.client.transport import (
    HttpRequest,
    NoAnswer,
    Transport,
    error_of,
    failure_of,
    os_error,
    read_all,
)
from dfslib.errors import DfsError
from dfslib.wire import events, messages, routes
from dfslib.wire.attributes import exact_bytes

_SILENCE_S: Final = 30.0
"""Reconnect after this long without data. The namenode sends a heartbeat every 10 s."""
_PIECE_BYTES: Final = 1 << 16


class Event(Result, frozen=True):
    """One change in the tree.

    `kind` is `created`, `changed`, `moved` (from `old_path`), `exchanged` (with `old_path`), `deleted` (for a
    directory, including its contents) or `reset`. A reset means that changes may have been missed, for `reason`, and
    `path` must be listed again.

    Pass `position` to `watch` to resume after this event. `size`, `version` and `mtime_ns` are as in `FileInfo`, and
    are set if a file exists after the change. `time_ns` is the time of the change.
    """

    kind: str
    path: str
    position: str
    old_path: str | None = None
    type: str = ""
    ino: int = 0
    size: int | None = None
    version: int | None = None
    mtime_ns: int | None = None
    time_ns: int = 0
    reason: str = ""


class Watch(Iterator[Event]):
    """An endless iterator over changes at and below a path. Close it, or use it as a context manager."""

    def __init__(self, transport: Transport, path: RemotePath, after: str | None) -> None:
        self._transport = transport
        self._path = remote_paths.absolute(path)
        self.position = after or ""
        """The position after the last event returned or, before the first one, where the watch started."""
        self._answer: Response | None = None
        self._pieces: Iterator[bytes] = iter(())
        self._parser = events.Parser()
        self._waiting: deque[events.Message] = deque()
        self._closed = False

    def begin(self) -> Self:
        """Connect to the namenode's event stream, so that all changes from now on are reported. Raises OSError."""
        if self._answer is None:
            self._connect()
        return self

    def close(self) -> None:
        """Stop watching. May be called from any thread, and ends an iteration that is waiting for an event."""
        self._closed = True
        if self._answer is not None and hasattr(self._answer.raw, "shutdown"):  # urllib3 2.3
            self._answer.raw.shutdown()  # otherwise closing would wait for a blocked reader
        self._disconnect()

    def __enter__(self) -> Self:
        return self.begin()

    def __exit__(self, *_: object) -> None:
        self.close()

    def __next__(self) -> Event:
        """Wait for the next event. Raises ConnectionError if the namenode stays unreachable."""
        while not self._closed:
            while self._waiting:
                message = self._waiting.popleft()
                self.position = message.position or self.position
                if message.event not in ("", events.POSITION):
                    return self._event(message)
            try:
                self._receive()
            except NoAnswer:
                if not self._closed:
                    self._connect()
        raise StopIteration

    def _connect(self) -> None:
        """Connect, with retries, and wait for the first message, which has the starting position."""
        target = f"{routes.EVENTS}?{query(path=self._path, after=self.position or None)}"
        request = HttpRequest("GET", target, filename=os.fsdecode(self._path))
        self._transport.retrying(request, lambda server: self._ask(server[:-1] + target))

    def _ask(self, url: str) -> None:
        """Make one attempt to open the event stream. Raises NoAnswer or DfsError."""
        self._disconnect()
        answer = self._transport.stream_with_token("GET", url, {}, None, max(self._transport.timeout_s, _SILENCE_S))
        if answer.status_code != 200:
            raise error_of(answer, read_all(answer, url), url)
        self._answer = answer
        self._pieces = answer.raw.stream(_PIECE_BYTES, decode_content=False)
        self._parser = events.Parser()
        while not self._waiting:
            self._receive()
        if self._waiting[0].event == events.POSITION:
            self.position = self._waiting.popleft().position

    def _receive(self) -> None:
        """Read and parse one chunk of the stream. Raises NoAnswer if the stream has ended."""
        url = self._transport.url
        try:
            piece = next(self._pieces, b"")
            self._waiting.extend(self._parser.feed(piece))
        except (urllib3.exceptions.HTTPError, OSError, ValueError) as error:
            raise failure_of(error, url) from error
        if not piece:
            raise NoAnswer(url, "the namenode has stopped", never_sent=False, number=errno.ECONNRESET)

    def _disconnect(self) -> None:
        answer, self._answer = self._answer, None
        if answer is not None:
            answer.close()

    def _event(self, message: events.Message) -> Event:
        """Decode a message. Raises OSError if it is malformed."""
        try:
            if message.event == events.RESET:
                reset = messages.decode(message.data, events.PositionBody)
                return Event(events.RESET, os.fsdecode(self._path), message.position, reason=reset.reason)
            body = messages.decode(message.data, events.EventBody)
        except DfsError as error:
            raise os_error(error, os.fsdecode(self._path)) from error
        old_path = exact_bytes(body.old_path, body.old_path_bytes)
        return Event(
            message.event,
            os.fsdecode(exact_bytes(body.path, body.path_bytes)),
            message.position,
            os.fsdecode(old_path) if old_path else None,
            body.type,
            body.ino,
            body.size,
            body.version,
            body.mtime_ns,
            body.time_ns,
        )
