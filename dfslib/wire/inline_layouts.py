"""The layout of a small file inside its signed URL, which saves the datanode a request to the namenode.

The URL's access token covers the layout. The datanode cannot know whether the file has changed since the redirect, so
it uses the layout only for a client that follows at once, and otherwise fetches one as for any other file.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Final

import msgspec

from dfslib.errors import InvalidArgument
from dfslib.model import Extent
from dfslib.wire import routes
from dfslib.wire.undecodable import UNDECODABLE

FILE_BYTES_MAX: Final = 64 << 10
"""The namenode may send a file of this size itself, so clients already expect its content as of their first request."""
EXTENTS_MAX: Final = 4
"""Limits the encoded layout to 150 characters."""
PATH_BYTES_MAX: Final = 512
"""With a longer path, the URL gets no layout. So a layout never takes a URL beyond 2 KiB, which every proxy accepts."""
_FRESH_MS: Final = 1000
"""Several round trips to a distant client, and less than the time that unused blocks are kept when space is short."""
_IN_QUERY: Final = re.compile(rf"(?:^|&){routes.LAYOUT}=([^&]*)")


class InlineLayout(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file's size, mtime and extents at the time `issued_ms` on the namenode's clock."""

    issued_ms: int
    size: int
    mtime_ns: int
    extents: list[Extent]

    def is_fresh(self, now_s: float) -> bool:
        """Return whether the layout may be used. The datanode's estimate `now_s` may lag the namenode's clock."""
        return abs(now_s * 1000 - self.issued_ms) < _FRESH_MS


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(InlineLayout).decode


def layout_in(query: str) -> str:
    """Return the encoded layout in a raw query string, or "". Both its verification and its use must call this."""
    found = _IN_QUERY.search(query)
    return found[1] if found else ""


def encode_inline(layout: InlineLayout) -> str:
    return urlsafe_b64encode(_encode(layout)).decode().rstrip("=")


def decode_inline(text: str) -> InlineLayout:
    """Decode the result of `encode_inline`. Raises InvalidArgument."""
    try:
        return _decode(urlsafe_b64decode(text + "=="))
    except (ValueError, *UNDECODABLE) as error:
        raise InvalidArgument(f"the layout in the URL is invalid ({error}): get a new URL from the namenode") from None
