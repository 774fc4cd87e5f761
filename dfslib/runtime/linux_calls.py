"""Calls of Linux that not every Python has.

The `os` module has what the C library had where Python was built, and conda's is built for a very old one. The C
library of this host makes the call then. Each raises OSError as its man page says; with ENOSYS before glibc 2.27.
"""

from __future__ import annotations

import ctypes
import errno
import os
from typing import Final

F_GET_SEALS: Final = 1034
"""Of fcntl(2)."""
_RWF_NOWAIT: Final = 8
_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_STATFS_WORDS: Final = 1024
"""More than struct statfs takes on any system."""
_LIBC: Final = ctypes.CDLL(None, use_errno=True) if os.name == "posix" else None


class _Vector(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


def read_without_waiting(descriptor: int, buffer: bytearray | memoryview, position: int) -> int:
    """How many bytes were read into the buffer: preadv2(2) with RWF_NOWAIT."""
    if hasattr(os, "RWF_NOWAIT"):
        return os.preadv(descriptor, [buffer], position, _RWF_NOWAIT)
    if not buffer:
        return 0
    vector = _Vector(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), len(buffer))
    return _call("preadv64v2", descriptor, ctypes.byref(vector), 1, ctypes.c_int64(position), _RWF_NOWAIT)


def copy_file_range(source: int, target: int, count: int, source_at: int, target_at: int) -> int:
    """How many bytes were copied from one descriptor to the other: copy_file_range(2)."""
    if hasattr(os, "copy_file_range"):
        return os.copy_file_range(source, target, count, source_at, target_at)
    read_at, write_at = (ctypes.byref(ctypes.c_int64(at)) for at in (source_at, target_at))
    return _call("copy_file_range", source, read_at, target, write_at, ctypes.c_size_t(min(count, 1 << 30)), 0)


def memfd_create(name: str) -> int:
    """The descriptor of a new file in memory, which can be sealed and which no child inherits: memfd_create(2)."""
    flags = _MFD_CLOEXEC | _MFD_ALLOW_SEALING
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, flags)
    return _call("memfd_create", name.encode(), flags)


def filesystem_type(descriptor: int) -> int:
    """Return the magic number of the file system that holds an open file: `f_type` of fstatfs(2)."""
    result = (ctypes.c_ulong * _STATFS_WORDS)()
    _call("fstatfs64" if hasattr(_LIBC, "fstatfs64") else "fstatfs", descriptor, result)
    return int(result[0])


def _call(name: str, *arguments: object) -> int:
    """The result has to fit a C int; Linux reads less than 2 GiB at a time (read(2))."""
    function = getattr(_LIBC, name, None)
    if function is None:
        raise OSError(errno.ENOSYS, f"neither this Python nor the C library has {name}")
    while (result := int(function(*arguments))) < 0:
        if (code := ctypes.get_errno()) != errno.EINTR:
            raise OSError(code, os.strerror(code))
    return result
