"""The Server-Sent Events of `GET /events` (https://html.spec.whatwg.org/multipage/server-sent-events.html)."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from dfslib.wire import messages

CONTENT_TYPE: Final = "text/event-stream"
LAST_ID: Final = "Last-Event-ID"
"""The header in which a reconnecting client sends the last position that it received."""
POSITION: Final = "position"
RESET: Final = "reset"
MESSAGE_MAX: Final = 1 << 20
"""Far above the largest event: two percent-encoded paths of 4,096 bytes and the other fields take 40 KB."""


class EventBody(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Namenode to client: a change in the tree.

    `old_path` is the entry's previous path, or the path it was swapped with. `size`, `version` and `mtime_ns` are
    present if a file exists afterwards. `time` is the commit time, formatted as in AttrBody. `path_bytes` and
    `old_path_bytes` are percent-encoded, and present only if the path is not valid UTF-8.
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
    """Namenode to client: the position from which events follow. `reason` says why it is not the requested one."""

    position: str
    reason: str = ""


class Message(NamedTuple):
    """A parsed event. `event` is its type, or empty if it only carries a position. `position` is the one after it."""

    event: str
    position: str
    data: bytes


def format_message(event: str, position: str, body: msgspec.Struct) -> bytes:
    return b"event: %b\nid: %b\ndata: %b\n\n" % (event.encode(), position.encode(), messages.encode_part(body))


class Parser:
    """Parses an event stream that arrives in arbitrary pieces."""

    def __init__(self) -> None:
        self._rest = b""
        self._event = ""
        self._position = ""
        self._data: list[bytes] = []

    def feed(self, piece: bytes) -> list[Message]:
        """Add a piece, and return the messages that are now complete. Raises ValueError if a line is too long."""
        *lines, self._rest = (self._rest + piece).split(b"\n")
        if len(self._rest) > MESSAGE_MAX:
            raise ValueError(f"a line of the event stream exceeds {MESSAGE_MAX} bytes")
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
