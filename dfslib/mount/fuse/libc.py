"""Makes the system calls that have no wrapper in Python or in older versions of glibc."""

from __future__ import annotations

import ctypes
import os


def system_call(number: int, *arguments: int | bytes | None) -> int:
    """Return the result of a system call. Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    words = [ctypes.c_long(word) if isinstance(word, int) else ctypes.c_char_p(word) for word in arguments]
    result = int(libc.syscall(ctypes.c_long(number), *words))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
