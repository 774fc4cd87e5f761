"""Enable fs-verity, with which the kernel checks each page of a read-only file against a hash tree.

See fs-verity in the kernel documentation, and linux/fsverity.h.
"""

from __future__ import annotations

import fcntl
import struct
from contextlib import suppress
from typing import Final

_FS_IOC_ENABLE_VERITY: Final = 0x40806685
_ENABLE: Final = struct.pack("=III116x", 1, 1, 4096)
"""struct fsverity_enable_arg: its version, SHA-256 of each 4 KiB, no salt, no signature."""


def seal(descriptor: int) -> None:
    """Enable fs-verity on a file, so that reading corrupt data fails with EIO.

    `descriptor` must be read-only and the file must have no writers. Does nothing if the kernel or the file system
    lacks support; ext4 needs `mkfs -O verity`.
    """
    with suppress(OSError):
        fcntl.ioctl(descriptor, _FS_IOC_ENABLE_VERITY, _ENABLE)
