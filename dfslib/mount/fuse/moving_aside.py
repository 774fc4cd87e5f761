"""Moves a mount point to another name while its dead mount is replaced, so that no program reaches the local directory.

`fusermount3` refuses to mount over a dead mount, so there is a moment without any. During it, the mount point's name is
a symbolic link to itself, and every call through it fails with ELOOP.

Linux refuses to rename a mount point only in the mount namespaces where it is one. So a child process renames it from
a namespace that has no mounts. That child also restores the name if this process dies.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dfslib.errors import NotSupported
from dfslib.runtime.checkout import command_of

_CLONE_NEWNS: Final = 0x20000
_CLONE_NEWUSER: Final = 0x10000000
_MS_PRIVATE_RECURSIVE: Final = 0x40000 | 0x4000
_MNT_DETACH: Final = 2
_RENAME_EXCHANGE: Final = 2
_MOVED: Final = b"moved\n"


@contextlib.contextmanager
def moved_aside(mountpoint: Path) -> Iterator[Path]:
    """Yield the temporary path of a mount point. Whatever is mounted there moves back with it. Blocks.

    Raises NotSupported, as without user namespaces or permission to write the parent directory.
    """
    place = Path(os.path.realpath(mountpoint))
    aside = place.with_name(f".dfs-mount-{os.getpid()}")
    command = [*command_of(__name__), str(place.parent), place.name, aside.name]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as child:
        assert child.stdout is not None
        if (answer := child.stdout.readline()) != _MOVED:
            reason = os.fsdecode(answer).strip()
            raise NotSupported(
                f"cannot replace the dead mount without uncovering the local directory ({reason}): "
                "stop the programs that use it, and run `dfs mount` again",
                str(mountpoint),
            )
        yield aside


def _call(function: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{function}: {os.strerror(code)}")


def _drop_all_mounts() -> None:
    """Enter a new mount namespace whose root is an empty tmpfs. Open directories stay usable."""
    _call("unshare", _CLONE_NEWNS | (_CLONE_NEWUSER if os.geteuid() else 0))
    _call("mount", None, b"/", None, ctypes.c_ulong(_MS_PRIVATE_RECURSIVE), None)
    _call("mount", b"none", b"/dev", b"tmpfs", ctypes.c_ulong(0), None)
    os.chdir("/dev")
    _call("pivot_root", b".", b".")
    _call("umount2", b".", _MNT_DETACH)


def _move_until_end_of_input(parent: str, name: str, aside: str) -> None:
    directory = os.open(parent, os.O_PATH | os.O_DIRECTORY)
    names = directory, os.fsencode(name), directory, os.fsencode(aside), _RENAME_EXCHANGE
    os.symlink(name, aside, dir_fd=directory)
    try:
        _drop_all_mounts()
        _call("renameat2", *names)
        try:
            os.write(1, _MOVED)
            os.read(0, 1)
        finally:
            _call("renameat2", *names)
    finally:
        os.unlink(aside, dir_fd=directory)


if __name__ == "__main__":
    try:
        _move_until_end_of_input(*sys.argv[1:])
    except (OSError, AttributeError) as error:  # an old C library lacks renameat2
        os.write(1, os.fsencode(f"{error}\n"))
