"""Opens a subdirectory of a mount without following links out of it."""

from __future__ import annotations

import contextlib
import errno
import os
import stat

from dfslib.errors import InvalidArgument
from dfslib.runtime.mount_table import mount_id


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
