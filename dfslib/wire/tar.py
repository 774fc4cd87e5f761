"""Builds and parses tar headers from templates, ten times faster than `tarfile`.

Entries that do not fit a POSIX ustar header (100 ASCII bytes of name, 8 GiB) get their PAX records from `tarfile`.
"""

from __future__ import annotations

import tarfile
from typing import Final

BLOCK: Final = tarfile.BLOCKSIZE
"""The size of a header, and the unit to which contents are padded."""
END: Final = bytes(2 * BLOCK)

HeaderError = tarfile.HeaderError

_NAME_BYTES: Final = 100
_NUMBER_END: Final = 8**11
"""The first number that does not fit in eleven octal digits."""
_PLAIN: Final = tarfile.TarInfo().tobuf(tarfile.USTAR_FORMAT)
_OWNER: Final = _PLAIN[_NAME_BYTES:124]
"""The constant fields between the name and the size. The time and the checksum follow the size."""
_REST: Final = _PLAIN[155:]
_SUM: Final = sum(_OWNER) + sum(_REST) + 7 * ord(" ")
"""The checksum of the constant fields. The checksum field itself counts as spaces."""
_FILE: Final = tarfile.REGTYPE[0]
_MAGIC: Final = b"ustar"


def _unfinished() -> bytes:
    about = tarfile.TarInfo("broken-off")
    about.type, about.size = tarfile.XHDTYPE, BLOCK
    return about.tobuf(tarfile.USTAR_FORMAT)


UNFINISHED: Final = _unfinished()
"""A PAX header without its records. An archive that ends with it makes tar fail without creating a file."""


def file_header(name: bytes, size: int, mtime_s: int) -> bytes:
    """Return the header of a world-readable file, as `tarfile` would, preceded by PAX records if needed."""
    numbers = b"%011o\0%011o\0" % (size, mtime_s)
    if len(name) > _NAME_BYTES or not name.isascii() or size >= _NUMBER_END or not 0 <= mtime_s < _NUMBER_END:
        about = tarfile.TarInfo(name.decode("utf-8", "surrogateescape"))
        about.size, about.mtime = size, mtime_s
        return about.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    checksum = b"%06o\0" % (_SUM + sum(name) + sum(numbers))
    return b"".join((name.ljust(_NAME_BYTES, b"\0"), _OWNER, numbers, checksum, _REST))


def size_after(header: bytes) -> tuple[bool, int]:
    """Return whether file content (rather than metadata for the next entry) follows a header, and its size.

    Raises HeaderError if the header is invalid.
    """
    if header[156] == _FILE and header[257:262] == _MAGIC and (digits := header[124:135]).isdigit():
        return True, int(digits, 8)
    about = tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape")
    return about.type == tarfile.REGTYPE, about.size
