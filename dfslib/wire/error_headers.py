"""Repeats an error in the response headers, in addition to the body (messages.py)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, unquote

from dfslib.errors import DfsError
from dfslib.wire.routes import HEADER_ERROR, HEADER_MESSAGE

_MESSAGE_MAX_BYTES: Final = 1000
"""The most bytes of a message in a header. Percent-encoded, they fit nginx's 4 KiB for all response headers."""


def error_headers(error: DfsError) -> dict[str, str]:
    """Return an error's code and message as headers, for responses without a body: HEAD and WebSocket handshakes."""
    text = error.message.encode("utf-8", "surrogateescape")
    shown = text if len(text) <= _MESSAGE_MAX_BYTES else text[:_MESSAGE_MAX_BYTES] + b"..."
    return {HEADER_ERROR: error.code, HEADER_MESSAGE: quote(shown, safe=" /:;,()`'")}


def message_in(headers: Mapping[str, str]) -> str:
    """Return the error message from `error_headers`, or "" if the server sent none."""
    return unquote(headers.get(HEADER_MESSAGE, ""))
