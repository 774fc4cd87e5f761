"""Converts an inode's attributes to and from JSON bodies and HTTP headers."""

from __future__ import annotations

import os
from collections.abc import Mapping

from dfslib.errors import InputOutput
from dfslib.model import (
    REPLICATION_ALL,
    REPLICATION_DEFAULT,
    Attr,
    FileType,
    InodeId,
    format_etag,
)
from dfslib.wire import routes
from dfslib.wire.conditions import http_date
from dfslib.wire.messages import AttrBody
from dfslib.wire.paths import decode_component, encode_name, encode_path

_TYPE_NAMES = {
    FileType.FILE: "file",
    FileType.DIRECTORY: "directory",
    FileType.SYMLINK: "symlink",
    FileType.FIFO: "fifo",
    FileType.CHARACTER: "character",
    FileType.BLOCK: "block",
    FileType.SOCKET: "socket",
}
_TYPES = {name: kind for kind, name in _TYPE_NAMES.items()}


def type_name(kind: FileType) -> str:
    return _TYPE_NAMES[kind]


def format_replication(replication: int) -> str:
    if replication == REPLICATION_ALL:
        return "all"
    return "default" if replication == REPLICATION_DEFAULT else str(replication)


def _parse_replication(text: str) -> int:
    if text == "all":
        return REPLICATION_ALL
    return REPLICATION_DEFAULT if text == "default" else int(text)


def exact_text(raw: bytes) -> tuple[str, str]:
    """Return `raw` as text for JSON, and its percent-encoding if it is not valid UTF-8 (otherwise "")."""
    try:
        return raw.decode("utf-8"), ""
    except UnicodeDecodeError:
        return raw.decode("utf-8", "replace"), encode_path(raw)


def exact_bytes(text: str, encoded: str) -> bytes:
    return decode_component(encoded) if encoded else text.encode()


def format_time(time_ns: int) -> str:
    """Format a time as seconds since the epoch with nine decimals, which is also the format of time parameters."""
    digits = str(abs(time_ns)).rjust(10, "0")  # string slicing is fast, and a listing has three times per entry
    return f"{'-' if time_ns < 0 else ''}{digits[:-9]}.{digits[-9:]}"


def attr_body(attr: Attr, *, path: bytes = b"", name: bytes = b"", replicas: int | None = None) -> AttrBody:
    """Return the JSON body for an inode, with the path or name through which it was found."""
    path_text, path_bytes = exact_text(path)
    name_text, name_bytes = exact_text(name)
    target, target_bytes = exact_text(attr.target)
    return AttrBody(
        path=path_text,
        path_bytes=path_bytes,
        name=name_text,
        name_bytes=name_bytes,
        ino=attr.ino,
        type=_TYPE_NAMES[attr.type],
        mode=f"{attr.mode:04o}",
        uid=attr.uid,
        gid=attr.gid,
        nlink=attr.nlink,
        size=attr.size,
        allocated=attr.allocated,
        atime_ns=attr.atime_ns,
        mtime_ns=attr.mtime_ns,
        ctime_ns=attr.ctime_ns,
        btime_ns=attr.btime_ns,
        atime=format_time(attr.atime_ns),
        mtime=format_time(attr.mtime_ns),
        ctime=format_time(attr.ctime_ns),
        version=attr.version,
        rdev=attr.rdev,
        target=target,
        target_bytes=target_bytes,
        replication=format_replication(attr.replication),
        etag=format_etag(attr) if attr.type is FileType.FILE else "",
        replicas=replicas,
    )


def name_of_body(body: AttrBody) -> str:
    """Return the entry's name in the form that Python's file functions use (os.fsdecode)."""
    return os.fsdecode(exact_bytes(body.name, body.name_bytes))


def attr_headers(attr: Attr) -> dict[str, str]:
    """Return the headers of `HEAD /fs/PATH`. Only regular files get Content-Length: GET of others returns JSON."""
    headers = {
        "Last-Modified": http_date(attr.mtime_ns),
        routes.HEADER_TYPE: _TYPE_NAMES[attr.type],
        routes.HEADER_MODE: f"{attr.mode:04o}",
        routes.HEADER_UID: str(attr.uid),
        routes.HEADER_GID: str(attr.gid),
        routes.HEADER_REPLICATION: format_replication(attr.replication),
        routes.HEADER_INODE: str(attr.ino),
        routes.HEADER_NLINK: str(attr.nlink),
        routes.HEADER_SIZE: str(attr.size),
        routes.HEADER_ALLOCATED: str(attr.allocated),
        routes.HEADER_MTIME: str(attr.mtime_ns),
        routes.HEADER_ATIME: str(attr.atime_ns),
        routes.HEADER_CTIME: str(attr.ctime_ns),
        routes.HEADER_VERSION: str(attr.version),
    }
    if attr.type is FileType.FILE:
        headers["Content-Length"] = str(attr.size)
        headers["ETag"] = format_etag(attr)
        headers["Accept-Ranges"] = "bytes"
    if attr.type is FileType.SYMLINK:
        headers[routes.HEADER_TARGET] = encode_name(attr.target)
    if attr.btime_ns:
        headers[routes.HEADER_BTIME] = str(attr.btime_ns)
    if attr.rdev:
        headers[routes.HEADER_RDEV] = str(attr.rdev)
    return headers


def attr_of_headers(headers: Mapping[str, str]) -> Attr:
    """Parse the attributes in a response to HEAD. Raises InputOutput if they are missing or malformed."""
    try:
        return Attr(
            ino=InodeId(int(headers[routes.HEADER_INODE])),
            type=_TYPES[headers[routes.HEADER_TYPE]],
            mode=int(headers[routes.HEADER_MODE], 8),
            uid=int(headers[routes.HEADER_UID]),
            gid=int(headers[routes.HEADER_GID]),
            nlink=int(headers[routes.HEADER_NLINK]),
            size=int(headers[routes.HEADER_SIZE]),
            allocated=int(headers[routes.HEADER_ALLOCATED]),
            atime_ns=int(headers[routes.HEADER_ATIME]),
            mtime_ns=int(headers[routes.HEADER_MTIME]),
            ctime_ns=int(headers[routes.HEADER_CTIME]),
            version=int(headers[routes.HEADER_VERSION]),
            btime_ns=int(headers.get(routes.HEADER_BTIME, "0")),
            rdev=int(headers.get(routes.HEADER_RDEV, "0")),
            target=decode_component(headers.get(routes.HEADER_TARGET, "")),
            replication=_parse_replication(headers[routes.HEADER_REPLICATION]),
        )
    except (KeyError, ValueError) as error:
        raise InputOutput(
            f"the response lacks valid file attributes, so it may not come from a namenode: {error!r}"
        ) from None
