"""Headers of files in a TAR, by templates: `tarfile` takes ten times as long for one.

What has no room in a plain header (POSIX ustar: 100 bytes of ASCII, 8 GiB) gets its PAX records from `tarfile`.
"""

from __future__ import annotations

import tarfile
from typing import Final

BLOCK: Final = tarfile.BLOCKSIZE
"""A header's size, and what contents are filled up to."""
END: Final = bytes(2 * BLOCK)

HeaderError = tarfile.HeaderError

_NAME_BYTES: Final = 100
_NUMBER_END: Final = 8**11
"""Eleven octal digits."""
_PLAIN: Final = tarfile.TarInfo().tobuf(tarfile.USTAR_FORMAT)
_OWNER: Final = _PLAIN[_NAME_BYTES:124]
"""Between the name and the size; the time and the checksum follow."""
_REST: Final = _PLAIN[155:]
_SUM: Final = sum(_OWNER) + sum(_REST) + 7 * ord(" ")
"""Of what is the same in all of them; the checksum itself counts as spaces."""
_FILE: Final = tarfile.REGTYPE[0]
_MAGIC: Final = b"ustar"


def _unfinished() -> bytes:
    about = tarfile.TarInfo("broken-off")
    about.type, about.size = tarfile.XHDTYPE, BLOCK
    return about.tobuf(tarfile.USTAR_FORMAT)


UNFINISHED: Final = _unfinished()
"""A header of PAX records, for an archive that ends without them: tar fails there, and makes no file of it."""


def file_header(name: bytes, size: int, mtime_s: int) -> bytes:
    """Of a file that anybody may read. As `tarfile` makes it, with PAX records before it where they are needed."""
    numbers = b"%011o\0%011o\0" % (size, mtime_s)
    if len(name) > _NAME_BYTES or not name.isascii() or size >= _NUMBER_END or not 0 <= mtime_s < _NUMBER_END:
        about = tarfile.TarInfo(name.decode("utf-8", "surrogateescape"))
        about.size, about.mtime = size, mtime_s
        return about.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    checksum = b"%06o\0" % (_SUM + sum(name) + sum(numbers))
    return b"".join((name.ljust(_NAME_BYTES, b"\0"), _OWNER, numbers, checksum, _REST))


def size_after(header: bytes) -> tuple[bool, int]:
    """Whether a file's content follows this header, or something about the next one; and how many bytes that has.

    Raises HeaderError where it is no header.
    """
    if header[156] == _FILE and header[257:262] == _MAGIC and (digits := header[124:135]).isdigit():
        return True, int(digits, 8)
    about = tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape")
    return about.type == tarfile.REGTYPE, about.size
