"""An error in the headers of an answer, beside its body (messages.py)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, unquote

from dfslib.errors import DfsError
from dfslib.wire.routes import HEADER_ERROR, HEADER_MESSAGE

_MESSAGE_MAX_BYTES: Final = 1000
"""Of an error's text in a header. Percent-encoded they fit the 4 KiB that nginx has for all headers of an answer."""


def error_headers(error: DfsError) -> dict[str, str]:
    """For who sees no body: of an answer to HEAD, or to a WebSocket's handshake."""
    text = error.message.encode("utf-8", "surrogateescape")
    shown = text if len(text) <= _MESSAGE_MAX_BYTES else text[:_MESSAGE_MAX_BYTES] + b"..."
    return {HEADER_ERROR: error.code, HEADER_MESSAGE: quote(shown, safe=" /:;,()`'")}


def message_in(headers: Mapping[str, str]) -> str:
    """The text of `error_headers`; empty from an older server."""
    return unquote(headers.get(HEADER_MESSAGE, ""))
