"""Opens a subdirectory of a mount without following links out of it, and mounts it in place of the whole tree."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import stat
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput, InvalidArgument, NotFound, NotSupported
from dfslib.model import ROOT, InodeId
from dfslib.mount.fuse.mounting import unmount
from dfslib.runtime.mount_table import mount_id, mounted

_OPEN_TREE: Final = 428
_MOVE_MOUNT: Final = 429
"""System call numbers, the same on every architecture but Alpha. glibc has wrappers only since 2.36."""
_OPEN_TREE_CLONE: Final = 1
_AT_EMPTY_PATH: Final = 0x1000
_AT_FDCWD: Final = -100
_MOVE_MOUNT_F_EMPTY_PATH: Final = 4


def narrow(mountpoint: Path, subdir: str) -> list[InodeId]:
    """Replace the mount at `mountpoint` by a mount of its subdirectory `subdir`, and return its ancestors. Needs root.

    Raises NotFound, NotSupported, InputOutput, or InvalidArgument if `subdir` is not a directory or contains a symbolic
    link. After an error the whole tree may still be mounted.
    """
    with mounted(mountpoint) as root:
        if root is None:
            raise InputOutput("the tree is not mounted", str(mountpoint))
        try:
            directory = open_beneath(root.descriptor, subdir, make=False)
        except FileNotFoundError:
            raise NotFound(f"there is no directory {subdir} in the tree") from None
        except OSError as error:
            raise InputOutput(f"{subdir}: {error.strerror}") from error
        try:
            ancestors = _ancestors(directory)
            part = _system_call(_OPEN_TREE, directory, b"", _OPEN_TREE_CLONE | os.O_CLOEXEC | _AT_EMPTY_PATH)
        finally:
            os.close(directory)
    try:
        unmount(mountpoint, lazy=True)
        _system_call(_MOVE_MOUNT, part, b"", _AT_FDCWD, os.fsencode(mountpoint), _MOVE_MOUNT_F_EMPTY_PATH)
    finally:
        os.close(part)
    return ancestors


def _ancestors(directory: int) -> list[InodeId]:
    """Return the inode numbers of the directories above an open one. Raises InputOutput."""
    upwards: list[InodeId] = []
    try:
        while ROOT not in upwards:
            upwards.append(InodeId(os.stat("./" + "../" * len(upwards), dir_fd=directory).st_ino))
    except OSError as error:
        raise InputOutput(f"cannot mount the subdirectory: {error.strerror}") from error
    return upwards[1:]


def _system_call(number: int, *arguments: int | bytes) -> int:
    """Make a system call and return its result. Raises NotSupported or InputOutput."""
    libc = ctypes.CDLL(None, use_errno=True)
    words = [ctypes.c_long(word) if isinstance(word, int) else ctypes.c_char_p(word) for word in arguments]
    result = int(libc.syscall(ctypes.c_long(number), *words))
    if result < 0:
        code = ctypes.get_errno()
        if code == errno.ENOSYS:
            raise NotSupported("mounting a subdirectory needs Linux 5.2 or later")
        raise InputOutput(f"cannot mount the subdirectory: {os.strerror(code)}")
    return result


def open_beneath(root: int, subdir: str, *, make: bool) -> int:
    """Open the directory `subdir` below `root` with O_PATH. With `make`, create missing directories.

    Each component is opened relative to the previous one and links are not followed, so a concurrent rename cannot lead
    elsewhere. `subdir` must not contain `..`. Raises InvalidArgument or OSError.
    """
    here = os.open(".", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=root)
    try:
        for name in [part for part in subdir.split("/") if part]:
            below = _enter(here, name, subdir, make=make)
            os.close(here)
            here = below
            if mount_id(here) != mount_id(root):
                raise InvalidArgument(f"{subdir}: something else is mounted at {name}")
    except BaseException:
        os.close(here)
        raise
    return here


def _enter(directory: int, name: str, subdir: str, *, make: bool) -> int:
    flags = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
    try:
        try:
            return os.open(name, flags, dir_fd=directory)
        except FileNotFoundError:
            if not make:
                raise
            with contextlib.suppress(FileExistsError):  # another host created it first
                os.mkdir(name, dir_fd=directory)  # relative to the open directory, not by path
            return os.open(name, flags, dir_fd=directory)
    except OSError as error:
        if error.errno not in (errno.ENOTDIR, errno.ELOOP):
            raise
        kind = os.stat(name, dir_fd=directory, follow_symlinks=False).st_mode
        what = "is a symbolic link: name the directory itself" if stat.S_ISLNK(kind) else "is not a directory"
        raise InvalidArgument(f"{subdir}: {name} {what}") from None
