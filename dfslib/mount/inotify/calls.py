"""The helper process, which makes the system calls that raise events. It imports little, so that it starts quickly.

It reads one JSON list per line, a method of `Calls` with its arguments, and answers each with an errno or 0. Names are
bytes decoded as Latin-1. It ends with its input.

Its calls would destroy data anywhere but on the mount that expects them. So it works only below a directory in which it
has found the hidden name, which that mount shows to this process alone, and it never leaves that mount.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import json
import os
import select
import stat
import struct
import sys
from collections.abc import Iterator
from typing import Final

from dfslib.mount.fuse.libc import system_call

HIDDEN: Final = 0
"""The number of the hidden directory. Other directories go by their inode numbers."""
RELEASE_S: Final = 1.0
"""It closes the mount when no call has come for this long, as while the mount waits for the cluster."""

_OPEN_TREE: Final = 428
_FSCONFIG: Final = 431
_FSPICK: Final = 433
_MOUNT_SETATTR: Final = 442
_AT_FDCWD: Final = -100
_AT_EMPTY_PATH: Final = 0x1000
_OPEN_TREE_CLONE: Final = 1
_FSPICK_EMPTY_PATH_CLOEXEC: Final = 8 | 1
_FSCONFIG_SET_FLAG: Final = 0
_FSCONFIG_CMD_RECONFIGURE: Final = 7
_CLEAR_READ_ONLY: Final = struct.pack("=QQQQ", 0, 1, 0, 0)
"""A struct mount_attr."""
_CLONE_NEWNS: Final = 0x20000
_REMOUNT_BIND: Final = 32 | 4096
_UTIME_NOW: Final = (1 << 30) - 1
_UTIME_OMIT: Final = (1 << 30) - 2
_DIRECTORY: Final = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW

_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class Calls:
    """All methods raise OSError."""

    def __init__(self) -> None:
        self._root = -1
        self._mount_id = b""
        self._directories: dict[int, int] = {}

    def attach(self, mountpoint: str, hidden: str, is_read_only: bool) -> None:
        """Open the mount. Root gets a private copy of it, which has no nested mounts and does not make it busy."""
        self.detach()
        try:
            self._root = _copy_of(_bytes(mountpoint))
        except OSError:
            if is_read_only:
                raise
            self._root = os.open(_bytes(mountpoint), os.O_PATH | os.O_DIRECTORY)
        try:
            if is_read_only:
                self._make_writable(_bytes(mountpoint), _bytes(hidden))
            self._mount_id = _mount_id(self._root)
            self._directories[HIDDEN] = os.open(_bytes(hidden), _DIRECTORY, dir_fd=self._root)
        except OSError:
            self.detach()
            raise

    def _make_writable(self, mountpoint: bytes, hidden: bytes) -> None:
        os.close(os.open(hidden, _DIRECTORY, dir_fd=self._root))
        try:
            system_call(_MOUNT_SETATTR, self._root, b"", _AT_EMPTY_PATH, _CLEAR_READ_ONLY, len(_CLEAR_READ_ONLY))
        except OSError as error:
            if error.errno != errno.ENOSYS:
                raise
            copy = _writable_copy_of(mountpoint, hidden)
            os.close(self._root)
            self._root = copy

    def unlock(self) -> None:
        """Clear the read-only flag of the superblock. Every mount of it keeps its own."""
        self._reconfigure(b"rw")

    def shrink(self) -> None:
        """Evict all unused dentries, as every remount does, even one that changes nothing (reconfigure_super)."""
        self._reconfigure()

    def _reconfigure(self, *flags: bytes) -> None:
        self._require_attached()
        context = system_call(_FSPICK, self._root, b"", _FSPICK_EMPTY_PATH_CLOEXEC)
        try:
            for flag in flags:
                system_call(_FSCONFIG, context, _FSCONFIG_SET_FLAG, flag, None, 0)
            system_call(_FSCONFIG, context, _FSCONFIG_CMD_RECONFIGURE, None, None, 0)
        finally:
            os.close(context)

    def detach(self) -> None:
        while self._directories:
            os.close(self._directories.popitem()[1])
        if self._root >= 0:
            os.close(self._root)
            self._root = -1

    def enter(self, number: int, path: str) -> None:
        """Open the directory at `path` without following symbolic links, for later calls with its `number`."""
        self._require_attached()
        directory = os.dup(self._root)
        try:
            for name in filter(None, _bytes(path).split(b"/")):
                above, directory = directory, os.open(name, _DIRECTORY, dir_fd=directory)
                os.close(above)
            self._require_inside(directory)
        except OSError:
            os.close(directory)
            raise
        if number in self._directories:
            os.close(self._directories[number])
        self._directories[number] = directory

    def mkdir(self, directory: int, name: str) -> None:
        os.mkdir(_bytes(name), 0o700, dir_fd=self._directories[directory])

    def mknod(self, directory: int, name: str) -> None:
        os.mknod(_bytes(name), stat.S_IFREG | 0o600, dir_fd=self._directories[directory])

    def create(self, directory: int, name: str) -> None:
        """Raise IN_CREATE, IN_MODIFY and IN_CLOSE_WRITE."""
        file = os.open(_bytes(name), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=self._directories[directory])
        try:
            _touch(file, is_written=True)
        finally:
            os.close(file)

    def unlink(self, directory: int, name: str) -> None:
        os.unlink(_bytes(name), dir_fd=self._directories[directory])

    def rmdir(self, directory: int, name: str) -> None:
        os.rmdir(_bytes(name), dir_fd=self._directories[directory])

    def rename(self, directory: int, name: str, new_directory: int, new_name: str) -> None:
        source, target = self._directories[directory], self._directories[new_directory]
        os.rename(_bytes(name), _bytes(new_name), src_dir_fd=source, dst_dir_fd=target)

    def look_up(self, directory: int, name: str) -> None:
        os.close(os.open(_bytes(name), os.O_PATH | os.O_NOFOLLOW, dir_fd=self._directories[directory]))

    def touch(self, directory: int, name: str, is_written: bool, is_closed: bool) -> None:
        """Raise IN_MODIFY or else IN_ATTRIB, and then IN_CLOSE_WRITE if `is_closed`."""
        file = os.open(_bytes(name), os.O_PATH | os.O_NOFOLLOW, dir_fd=self._directories[directory])
        try:
            self._require_inside(file)
            _touch(file, is_written=is_written)  # first: the mount refuses it for an unexpected inode, such as a FIFO
            if is_closed:
                os.close(os.open(_path_of(file), os.O_WRONLY | os.O_NONBLOCK))
        finally:
            os.close(file)

    def _require_attached(self) -> None:
        if HIDDEN not in self._directories:
            raise OSError(errno.EBADF, "the mount is not open")

    def _require_inside(self, descriptor: int) -> None:
        if _mount_id(descriptor) != self._mount_id:
            raise OSError(errno.EXDEV, "another mount covers it")


def _bytes(text: str) -> bytes:
    return text.encode("latin-1")


def _path_of(descriptor: int) -> bytes:
    return b"/proc/self/fd/%d" % descriptor


def _mount_id(descriptor: int) -> bytes:
    with open(f"/proc/self/fdinfo/{descriptor}", "rb", buffering=0) as info:  # noqa: PTH123
        return info.read(4096).partition(b"mnt_id:")[2].split()[0]


def _checked(result: int) -> None:
    if result != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def _touch(descriptor: int, *, is_written: bool) -> None:
    """Set the times. The kernel reports the mtime alone as IN_MODIFY, and both as IN_ATTRIB (fsnotify_change)."""
    times = (ctypes.c_long * 4)(0, _UTIME_OMIT if is_written else _UTIME_NOW, 0, _UTIME_NOW)
    _checked(_LIBC.utimensat(_AT_FDCWD, _path_of(descriptor), times, 0))


def _copy_of(mountpoint: bytes) -> int:
    return system_call(_OPEN_TREE, _AT_FDCWD, mountpoint, _OPEN_TREE_CLONE | os.O_CLOEXEC)


def _writable_copy_of(mountpoint: bytes, hidden: bytes) -> int:
    """Copy a read-only mount without that flag. Before Linux 5.12, only a mount in a namespace can be changed."""
    with _own_namespace():
        root = os.open(mountpoint, os.O_PATH | os.O_DIRECTORY)
        try:
            os.close(os.open(hidden, _DIRECTORY, dir_fd=root))
            _checked(_LIBC.mount(None, _path_of(root), None, ctypes.c_ulong(_REMOUNT_BIND), None))
            return _copy_of(_path_of(root))
        finally:
            os.close(root)


@contextlib.contextmanager
def _own_namespace() -> Iterator[None]:
    """Work in a copy of the mount namespace. It ends with the block, because it keeps every file system in use."""
    original = os.open("/proc/self/ns/mnt", os.O_RDONLY)
    try:
        _checked(_LIBC.unshare(_CLONE_NEWNS))
        try:
            yield
        finally:
            if _LIBC.setns(original, _CLONE_NEWNS) != 0:
                os._exit(1)
    finally:
        os.close(original)


def _serve() -> None:
    calls = Calls()
    while True:
        if not select.select([sys.stdin], [], [], RELEASE_S)[0]:
            calls.detach()
        if not (line := sys.stdin.buffer.readline()):
            return
        method, *arguments = json.loads(line)
        try:
            getattr(calls, method)(*arguments)
            code = 0
        except OSError as error:
            code = error.errno or errno.EIO
        except KeyError:  # the directory has been closed
            code = errno.EBADF
        os.write(1, b"%d\n" % code)


if __name__ == "__main__":
    with contextlib.suppress(ConnectionError):  # the mount has died
        _serve()
