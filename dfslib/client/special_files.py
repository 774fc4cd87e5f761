"""Local files that must be accessed in place and never replaced.

These are devices, FIFOs, and this process's open descriptors (/dev/stdout, /dev/fd/3), whatever they refer to.
"""
# Names are any bytes and are kept exactly as given; Path rewrites them.
# ruff: noqa: PTH114, PTH115, PTH118, PTH123

from __future__ import annotations

import io
import os
import re
import select
import stat
from typing import BinaryIO, Final, Literal, Protocol

_DESCRIPTOR: Final = re.compile(r"/dev/fd/(\d{1,9})", re.ASCII)
_LINKS_MAX: Final = 40
"""The number of symbolic links that Linux follows in one path."""


def resolved(path: str) -> str:
    """Follow the symbolic links of a local path. A descriptor of this process is returned as /dev/fd/N."""
    descriptors = os.path.realpath("/proc/self/fd")
    link = path
    for _ in range(_LINKS_MAX):
        folder, name = os.path.split(link)
        if name.isascii() and name.isdigit() and os.path.realpath(folder) in (descriptors, "/dev/fd"):
            return f"/dev/fd/{name}"
        if not os.path.islink(link):
            break
        link = os.path.join(folder, os.readlink(link))
    return os.path.realpath(path) if os.path.islink(path) else path


def is_special(path: str) -> bool:
    """Return whether `path` is a device, FIFO, socket or /dev/fd/N. Does not follow symbolic links."""
    if _DESCRIPTOR.fullmatch(path):
        return True
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return False
    return not (stat.S_ISREG(mode) or stat.S_ISLNK(mode) or stat.S_ISDIR(mode))


class Sink(Protocol):
    """Anything with a `write` method for bytes, such as a binary file."""

    def write(self, data: bytes, /) -> object: ...


def write_all(sink: Sink, data: bytes) -> None:
    """Write all of `data`, continuing after the short writes of an unbuffered file. Raises OSError."""
    if not isinstance(sink, io.FileIO):
        sink.write(data)
        return
    left = memoryview(data)
    while left:
        count = sink.write(left)
        if count is None:  # non-blocking and full
            select.select([], [sink], [])
        left = left[count or 0 :]


def open_special(path: str, mode: Literal["rb", "wb"]) -> BinaryIO:
    """Open a local file unbuffered. Opening a FIFO waits for its other end.

    /dev/fd/N is duplicated and keeps its position. Opening it by name would truncate a file that the shell redirected
    to.
    """
    descriptor = _DESCRIPTOR.fullmatch(path)
    if descriptor is None:
        return open(path, mode, buffering=0)
    try:
        return open(os.dup(int(descriptor[1])), mode, buffering=0)
    except OSError as error:
        error.filename = path
        raise
