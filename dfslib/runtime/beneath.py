"""Files below a directory, opened so that nothing leads out of it: openat2(2), by its number.

The kernel walks the whole path and refuses each step that would leave: `..`, a symbolic link, a directory that somebody
moves away meanwhile, another file system that is mounted below.
"""

from __future__ import annotations

import ctypes
import errno
import os
from contextlib import suppress
from typing import Final

from dfslib.errors import NotSupported

_OPENAT2: Final = 437
"""On all machines but Alpha."""
_NO_XDEV: Final = 0x01
_BENEATH: Final = 0x08
_CACHED: Final = 0x20
_NOREPLACE: Final = 1
_TURNS: Final = 100
"""The kernel gives up where directories are renamed under it, and one is to ask again."""

_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class _OpenHow(ctypes.Structure):
    _fields_ = (("flags", ctypes.c_uint64), ("mode", ctypes.c_uint64), ("resolve", ctypes.c_uint64))


def require_beneath(root: int) -> None:
    """Raises NotSupported where the system does not keep anybody below a directory."""
    try:
        os.close(open_beneath(root, b"", os.O_PATH))
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.EPERM):
            raise
        raise NotSupported("this needs Linux 5.6, and in a container one that allows openat2") from None


def open_beneath(root: int, path: bytes, flags: int, *, cached: bool = False) -> int:
    """A descriptor of what `path` leads to from the directory `root`; b"" is that itself. `cached`: if the kernel has
    it in memory.

    Raises OSError: with EXDEV where it leads out, with EAGAIN where it is not in memory, and EINVAL before Linux 5.12.
    """
    how = _OpenHow(flags | os.O_CLOEXEC, 0, _BENEATH | _NO_XDEV | _CACHED * cached)
    for _ in range(1 if cached else _TURNS):
        descriptor = _LIBC.syscall(
            ctypes.c_long(_OPENAT2),
            ctypes.c_int(root),
            ctypes.c_char_p(path or b"."),
            ctypes.byref(how),
            ctypes.c_size_t(ctypes.sizeof(how)),
        )
        if descriptor >= 0:
            return int(descriptor)
        code = ctypes.get_errno()
        if code not in (errno.EAGAIN, errno.EINTR):
            break
    raise OSError(code, os.strerror(code), path)


def rename_unless_taken(source: int, name: bytes, target: int, new: bytes) -> None:
    """Move an entry from one open directory to another; in one step where the system can (renameat2(2); NFS cannot).
    Raises FileExistsError where the new name is taken, and as rename(2)."""
    if hasattr(_LIBC, "renameat2"):
        if _LIBC.renameat2(source, name, target, new, _NOREPLACE) == 0:
            return
        if (code := ctypes.get_errno()) not in (errno.EINVAL, errno.ENOSYS):
            raise OSError(code, os.strerror(code), new)
    with suppress(FileNotFoundError):
        os.stat(new, dir_fd=target, follow_symlinks=False)
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), new)
    os.rename(name, new, src_dir_fd=source, dst_dir_fd=target)
