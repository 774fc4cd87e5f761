"""The headers of a tar archive that a datanode or an exporter sends for a directory."""

from __future__ import annotations

import tarfile
from typing import Final
from urllib.parse import quote_from_bytes

from dfslib.wire.messages import AttrBody
from dfslib.wire.paths import decode_component

_TYPES: Final = {
    "file": tarfile.REGTYPE,
    "directory": tarfile.DIRTYPE,
    "symlink": tarfile.SYMTYPE,
    "fifo": tarfile.FIFOTYPE,
    "character": tarfile.CHRTYPE,
    "block": tarfile.BLKTYPE,
}
"""Sockets are omitted because tar cannot represent them."""


def archive_headers(name: bytes) -> dict[str, str]:
    """Return the response headers for an archive to be saved as `name`."""
    return {
        "Content-Type": "application/x-tar",
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote_from_bytes(name, safe='')}",
    }


def member_of(path: bytes, entry: AttrBody) -> tarfile.TarInfo | None:
    """Return the tar metadata for an entry, or None if its type cannot be archived."""
    if entry.type not in _TYPES:
        return None
    about = tarfile.TarInfo(path.decode("utf-8", "surrogateescape"))
    about.type = _TYPES[entry.type]
    about.mode, about.uid, about.gid = int(entry.mode, 8), entry.uid, entry.gid
    about.mtime = entry.mtime_ns / 1e9
    about.linkname = decode_component(entry.target_bytes or "").decode("utf-8", "surrogateescape") or entry.target
    return about


def tar_header(about: tarfile.TarInfo) -> bytes:
    return about.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
