"""Local files that are read and written as they are, and never replaced: devices, FIFOs, and open descriptors of this
process (/dev/stdout, /dev/fd/3), whatever is behind them."""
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
"""As many as Linux follows."""


def resolved(path: str) -> str:
    """Where a path leads that the user named: its links followed, and a descriptor of this process as /dev/fd/N."""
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
    """Whether what has exactly this name is one; a symbolic link is none."""
    if _DESCRIPTOR.fullmatch(path):
        return True
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return False
    return not (stat.S_ISREG(mode) or stat.S_ISLNK(mode) or stat.S_ISDIR(mode))


class Sink(Protocol):
    """Takes what is read: a binary file does."""

    def write(self, data: bytes, /) -> object: ...


def write_all(sink: Sink, data: bytes) -> None:
    """A file without a buffer may take a part, and says why at the next write. Raises OSError."""
    if not isinstance(sink, io.FileIO):
        sink.write(data)
        return
    left = memoryview(data)
    while left:
        count = sink.write(left)
        if count is None:  # it does not block, and is full
            select.select([], [sink], [])
        left = left[count or 0 :]


def open_special(path: str, mode: Literal["rb", "wb"]) -> BinaryIO:
    """`mode`: rb or wb. Of a descriptor its present position is kept: opened by its name, a file that a shell has
    redirected to would be emptied. A FIFO waits for its other end."""
    descriptor = _DESCRIPTOR.fullmatch(path)
    if descriptor is None:
        return open(path, mode, buffering=0)
    try:
        return open(os.dup(int(descriptor[1])), mode, buffering=0)
    except OSError as error:
        error.filename = path
        raise
