"""The ioctl(2) commands behind chattr(1) and lsattr(1), from `linux/fs.h`. DFS has one flag: immutable.

FS_IOC_GETFLAGS and FS_IOC_SETFLAGS carry a word of flags. FS_IOC_FSGETXATTR and FS_IOC_FSSETXATTR carry a `fsxattr`,
which starts with a word of differently numbered flags.
"""

from __future__ import annotations

from struct import Struct, calcsize
from typing import Final

from dfslib.errors import NotSupported

_WORD: Final = Struct("=I")
_LONG: Final = calcsize("l") << 16
"""The numbers of the first two commands include the size of a long."""

GET: Final = {0x80006601 | _LONG: 0x10, 0x801C581F: 0x8}
SET: Final = {0x40006602 | _LONG: 0x10, 0x401C5820: 0x8}
"""The commands, each with the bit that means immutable."""


def pack(command: int, size: int, *, immutable: bool) -> bytes:
    """Return the `size` bytes that answer a command in GET."""
    return _WORD.pack(GET[command] if immutable else 0).ljust(size, b"\0")


def wants_immutable(command: int, argument: memoryview) -> bool:
    """Decode the argument of a command in SET. Raises NotSupported if it sets anything else, and struct.error."""
    (flags,) = _WORD.unpack_from(argument)
    if flags & ~SET[command] or any(argument[_WORD.size :]):
        raise NotSupported("immutable is the only flag that a file can have")
    return bool(flags)
