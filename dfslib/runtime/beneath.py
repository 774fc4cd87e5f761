"""Opens files without ever leaving a given directory, using the openat2(2) system call.

The kernel walks the whole path and refuses any step that would escape: through `..`, a symbolic link, a directory that
is moved away concurrently, or another file system mounted below.
"""

from __future__ import annotations

import ctypes
import errno
import os
from contextlib import suppress
from typing import Final

from dfslib.errors import NotSupported

_OPENAT2: Final = 437
"""The system call number on every architecture except Alpha."""
_NO_XDEV: Final = 0x01
_BENEATH: Final = 0x08
_CACHED: Final = 0x20
_NOREPLACE: Final = 1
_ATTEMPTS_MAX: Final = 100
"""The most attempts. The kernel returns EAGAIN if directories are renamed during the walk."""

_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class _OpenHow(ctypes.Structure):
    _fields_ = (("flags", ctypes.c_uint64), ("mode", ctypes.c_uint64), ("resolve", ctypes.c_uint64))


def require_beneath(root: int) -> None:
    """Raise NotSupported if openat2(2) is unavailable, so that access cannot be confined to a directory."""
    try:
        os.close(open_beneath(root, b"", os.O_PATH))
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.EPERM):
            raise
        raise NotSupported(
            "openat2 is unavailable: use Linux 5.6 or later, and allow the call in the container"
        ) from None


def open_beneath(root: int, path: bytes, flags: int, *, cached: bool = False) -> int:
    """Open `path` relative to the directory descriptor `root`, and return the descriptor. b"" opens `root` itself.

    Raises OSError, with EXDEV if the path leads outside. With `cached`, fails with EAGAIN unless the kernel can resolve
    the path from memory, and with EINVAL before Linux 5.12.
    """
    how = _OpenHow(flags | os.O_CLOEXEC, 0, _BENEATH | _NO_XDEV | _CACHED * cached)
    for _ in range(1 if cached else _ATTEMPTS_MAX):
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
    """Rename an entry from one open directory to another. Raises FileExistsError if the new name exists, or OSError.

    The check is atomic if the file system supports renameat2(2), which NFS does not.
    """
    if hasattr(_LIBC, "renameat2"):
        if _LIBC.renameat2(source, name, target, new, _NOREPLACE) == 0:
            return
        if (code := ctypes.get_errno()) not in (errno.EINVAL, errno.ENOSYS):
            raise OSError(code, os.strerror(code), new)
    with suppress(FileNotFoundError):
        os.stat(new, dir_fd=target, follow_symlinks=False)
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), new)
    os.rename(name, new, src_dir_fd=source, dst_dir_fd=target)
