"""Lowers the I/O priority of background threads."""

from __future__ import annotations

import ctypes
import platform
import sys
from typing import Final

_IOPRIO_SET: Final = {"x86_64": 251, "aarch64": 30, "arm64": 30}.get(platform.machine())
"""The system call's number. The C library has no wrapper for it."""
_WHO_THREAD: Final = 1
_LOWEST_PRIORITY: Final = 2 << 13 | 7
"""The lowest best-effort priority (ioprio_set(2)). The idle class could starve a thread that holds a lock. The CPU
priority stays unchanged for the same reason: the thread may hold the GIL.
"""


def lower_io_priority() -> None:
    """Give the calling thread the lowest best-effort I/O priority, if the system supports that."""
    if sys.platform == "linux" and _IOPRIO_SET is not None:
        ctypes.CDLL(None).syscall(_IOPRIO_SET, _WHO_THREAD, 0, _LOWEST_PRIORITY)
