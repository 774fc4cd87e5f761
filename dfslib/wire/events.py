"""What `GET /events` sends: Server-Sent Events (https://html.spec.whatwg.org/multipage/server-sent-events.html)."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from dfslib.wire import messages

CONTENT_TYPE: Final = "text/event-stream"
LAST_ID: Final = "Last-Event-ID"
"""The header by which a browser says how far it has come."""
POSITION: Final = "position"
RESET: Final = "reset"
MESSAGE_MAX: Final = 1 << 20
"""Two paths of 4,096 bytes, percent-encoded, with all else are 40 KB."""


class EventBody(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A change. `old_path`: what had its path before, or the path that was swapped with it. `size`, `version` and
    `mtime_ns` are there where there is a file afterwards. `time`: when it was committed, as in AttrBody.

    `path_bytes` and `old_path_bytes` are percent-encoded, and there only where the text is not exact.
    """

    path: str
    path_bytes: str = ""
    old_path: str = ""
    old_path_bytes: str = ""
    type: str
    ino: int
    size: int | None = None
    version: int | None = None
    mtime_ns: int | None = None
    mtime: str = ""
    time_ns: int
    time: str


class PositionBody(msgspec.Struct, frozen=True, omit_defaults=True):
    """From where on changes are told. `reason`: why not from where it was asked for."""

    position: str
    reason: str = ""


class Message(NamedTuple):
    """`event`: its kind, empty where only the position is told. `position`: behind it."""

    event: str
    position: str
    data: bytes


def format_message(event: str, position: str, body: msgspec.Struct) -> bytes:
    return b"event: %b\nid: %b\ndata: %b\n\n" % (event.encode(), position.encode(), messages.encode_part(body))


class Parser:
    """Takes a stream as it comes, in whatever pieces."""

    def __init__(self) -> None:
        self._rest = b""
        self._event = ""
        self._position = ""
        self._data: list[bytes] = []

    def feed(self, piece: bytes) -> list[Message]:
        """The messages that are whole now. Raises ValueError for one without an end."""
        *lines, self._rest = (self._rest + piece).split(b"\n")
        if len(self._rest) > MESSAGE_MAX:
            raise ValueError("a line of events has no end")
        found = []
        for line in lines:
            if not line:
                if self._position or self._data:
                    found.append(Message(self._event, self._position, b"\n".join(self._data)))
                self._event, self._position, self._data = "", "", []
                continue
            name, _, value = line.partition(b":")
            value = value.removeprefix(b" ")
            if name == b"event":
                self._event = value.decode("utf-8", "replace")
            elif name == b"id":
                self._position = value.decode("utf-8", "replace")
            elif name == b"data":
                self._data.append(value)
        return found
