"""Recognizes the messages that a later release has added, so that they are not mistaken for damage.

A server fails such a request with NotSupported, and a client skips such a push. Both keep their connection
(docs/protocol.md). These functions are for frames that did not decode, so they cost the others nothing.
"""

from __future__ import annotations

from typing import Final, get_args

import msgspec

from dfslib.errors import NotSupported
from dfslib.version import VERSION
from dfslib.wire.undecodable import UNDECODABLE

REFUSAL: Final = NotSupported(f"this server runs DFS {VERSION}, which does not know the request: update it")


class _Tagged(msgspec.Struct, array_like=True):
    tag: int


class _Numbered(msgspec.Struct, array_like=True):
    number: int
    message: msgspec.Raw


def is_unknown(message: bytes | msgspec.Raw, union: object) -> bool:
    """Return whether a message is an array that begins with a tag which no struct of `union` has."""
    try:
        tag = msgspec.msgpack.decode(message, type=_Tagged).tag
    except UNDECODABLE:
        return False
    return all(tag != kind.__struct_config__.tag for kind in get_args(union))


def split_request(request: bytes | msgspec.Raw) -> tuple[int, msgspec.Raw] | None:
    """Return the number that a request begins with and its undecoded operation, or None if it is malformed."""
    try:
        found = msgspec.msgpack.decode(request, type=_Numbered)
    except UNDECODABLE:
        return None
    return found.number, found.message
