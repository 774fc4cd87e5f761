"""Paths in URLs. A name is any bytes except '/' and NUL, percent-encoded byte by byte (RFC 3986, 2.1).

Strings represent bytes as in Python's file functions (`os.fsencode`, surrogateescape).
"""

from __future__ import annotations

import os
from urllib.parse import quote_from_bytes, unquote_to_bytes

from dfslib.errors import InvalidArgument, NameTooLong
from dfslib.model import NAME_MAX, PATH_MAX

_SAFE = "/!$'()*,:@~"
"""Characters left unescaped for readable URLs. '+', '&', '=' and ';' are escaped, since queries give them meaning."""


def encode_path(path: bytes) -> str:
    """Percent-encode a path or a name for a URL's path or a query's value."""
    return quote_from_bytes(path, safe=_SAFE)


def encode_name(name: bytes) -> str:
    return quote_from_bytes(name, safe=_SAFE.replace("/", ""))


def decode_component(text: str) -> bytes:
    """Undo percent-encoding. Raises InvalidArgument if a '%' is not followed by two hexadecimal digits."""
    if "%" not in text and text.isascii():
        return text.encode()
    for part in text.split("%")[1:]:
        if len(part) < 2 or not set(part[:2]) <= set("0123456789abcdefABCDEF"):
            raise InvalidArgument("malformed percent-encoding", text)
    return _unquote(text)


def _unquote(text: str) -> bytes:
    """Percent-decode text. Surrogates, which stand for raw non-UTF-8 bytes in the URL, become those bytes."""
    try:
        return unquote_to_bytes(text.encode("utf-8", "surrogateescape"))
    except UnicodeEncodeError:
        raise InvalidArgument("the URL contains invalid Unicode") from None


def split_path(encoded: str) -> tuple[list[bytes], bool]:
    """Return the components of a percent-encoded path, and whether it must be a directory (ends in '/', '.' or '..').

    '.' and empty components are dropped, and '..' is kept. Raises InvalidArgument for NUL or an encoded slash in a
    name, and NameTooLong beyond NAME_MAX or PATH_MAX.
    """
    names: list[bytes] = []
    total = 0
    name = b""
    for part in encoded.split("/"):
        name = decode_component(part)
        total += len(name) + 1
        if total > PATH_MAX:
            raise NameTooLong(f"a path must not exceed {PATH_MAX} bytes", display(encoded[:64]) + "…")
        if name in (b"", b"."):
            continue
        check_name(name)
        names.append(name)
    return names, name in (b"", b".", b"..")


def check_name(name: bytes) -> None:
    """Raise InvalidArgument or NameTooLong unless `name` can be a directory entry."""
    if not name or b"/" in name or b"\0" in name:
        raise InvalidArgument("a name must not be empty or contain '/' or NUL", os.fsdecode(name))
    if len(name) > NAME_MAX:
        raise NameTooLong(f"a name must not exceed {NAME_MAX} bytes", os.fsdecode(name))


def is_at_or_below(path: bytes, top: bytes) -> bool:
    """Return whether an absolute path is `top` or lies below it. The root may be written as `/` or be empty."""
    return (path + b"/").startswith(top.rstrip(b"/") + b"/")


def display(encoded: str) -> str:
    """Decode a percent-encoded path for use in messages."""
    if "%" not in encoded and encoded.isascii():
        return encoded
    return _unquote(encoded).decode("utf-8", "surrogateescape")


def parse_query(raw: str) -> dict[str, bytes]:
    """Parse a query string. Raises InvalidArgument if a parameter is repeated or malformed."""
    values: dict[str, bytes] = {}
    for part in raw.split("&") if raw else ():
        key, _, value = part.partition("=")
        name = decode_component(key).decode("utf-8", "replace")
        if name in values:
            raise InvalidArgument(f"parameter {name!r} is given twice")
        values[name] = decode_component(value.replace("+", "%20"))
    return values
