"""Bind-mounts a DFS directory for a volume, by descriptor and not by path.

Anyone with write access to DFS can replace a path component by a symbolic link at any moment. So a DFS path is never
passed to the kernel or to Docker, where it could lead to the host's own disk.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
from pathlib import Path
from typing import Final

from dfslib.errors import Unavailable
from dfslib.mount.fuse.mounting import unmount
from dfslib.mount.process.subtree import open_beneath
from dfslib.runtime.mount_table import is_mounted, mounted

_MS_BIND: Final = 4096
_PLACES_MAX: Final = 64
"""The limit on mount points per volume. It needs another each time its directory is replaced while in use."""

_ATTEMPTS: Final = 20


def bind(tree: Path, subdir: str, places: Path) -> Path:
    """Bind-mount `subdir` of the mount `tree` at a numbered directory in `places`, and return that directory.

    Missing directories are created, and an existing bind mount of the same directory is reused. A mount point that may
    be in use never gets another directory. Raises Unavailable, or InvalidArgument if `subdir` is not a directory or
    crosses a symbolic link or another mount.
    """
    with mounted(tree) as root:
        if root is None:
            raise Unavailable("the tree is not mounted")
        for attempts_left in reversed(range(_ATTEMPTS)):
            try:
                directory = open_beneath(root.descriptor, subdir, make=True)
                try:
                    return _place(directory, places)
                finally:
                    os.close(directory)
            except OSError as error:
                # ENOENT: the directory was renamed or removed after the open, and the kernel cannot bind an unlinked
                # one.
                if error.errno != errno.ENOENT or not attempts_left:
                    raise Unavailable(f"{subdir}: {error.strerror}") from error
    raise AssertionError("the last attempt returns or raises")


def current(places: Path) -> Path:
    """Return the volume's highest-numbered mount point that is mounted, or else the first."""
    every = range(1, _PLACES_MAX + 1)
    numbers = [number for number in every if is_mounted(places / str(number))]
    return places / str(max(numbers, default=1))


def release(places: Path) -> None:
    """Unmount everything that `bind` mounted in `places`, even if it is busy. Raises InputOutput."""
    for number in range(1, _PLACES_MAX + 1):
        place = places / str(number)
        if is_mounted(place):
            unmount(place, lazy=True)
        with contextlib.suppress(OSError):  # a leftover empty directory is harmless
            place.rmdir()
    with contextlib.suppress(OSError):
        places.rmdir()


def _place(directory: int, places: Path) -> Path:
    """Bind-mount an open directory in `places`, unless it is already there. Return the mount point. Raises OSError."""
    wanted = os.fstat(directory)
    free = None
    for number in range(1, _PLACES_MAX + 1):
        place = places / str(number)
        with mounted(place) as found:
            if found is None:
                free = free or place
            elif _same(wanted, found.descriptor):
                return place
    if free is None:
        raise OSError(errno.EBUSY, "too many other directories are in use for this volume")
    places.mkdir(parents=True, exist_ok=True)
    free.mkdir(exist_ok=True)
    libc = ctypes.CDLL(None, use_errno=True)
    source = f"/proc/self/fd/{directory}".encode()
    if libc.mount(source, os.fsencode(free), None, ctypes.c_ulong(_MS_BIND), None) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return free


def _same(wanted: os.stat_result, descriptor: int) -> bool:
    try:
        there = os.fstat(descriptor)
    except OSError:  # the mount has died, or the directory was removed
        return False
    return (wanted.st_dev, wanted.st_ino) == (there.st_dev, there.st_ino)
