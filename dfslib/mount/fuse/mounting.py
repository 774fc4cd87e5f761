"""Mounts and unmounts: with mount(2) as root, and with `fusermount3` as any other user."""

from __future__ import annotations

import array
import asyncio
import contextlib
import ctypes
import errno
import fcntl
import logging
import os
import shutil
import socket
import stat
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import (
    DfsError,
    Exists,
    InputOutput,
    NotADirectory,
    NotFound,
    NotPermitted,
    NotSupported,
    Unavailable,
)
from dfslib.model import ROOT, InodeId
from dfslib.mount.fuse.libc import system_call
from dfslib.mount.fuse.mount_options import MS_REMOUNT, flags_of, for_fusermount
from dfslib.mount.fuse.moving_aside import moved_aside
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import FSTYPE, Life, Mounted, device_at, mounted

log = logging.getLogger("dfs.mount")

_DEVICE: Final = "/dev/fuse"
_MNT_DETACH: Final = 2
_OPEN_TREE: Final = 428
_MOVE_MOUNT: Final = 429
_AT_FDCWD: Final = -100
_OPEN_TREE_CLONE: Final = 1
_MOVE_BENEATH: Final = 0x4 | 0x10 | 0x200
"""MOVE_MOUNT_F_EMPTY_PATH, MOVE_MOUNT_T_SYMLINKS and MOVE_MOUNT_BENEATH."""
_FUSERMOUNT_S: Final = 30
_LOCK_TIMEOUT_S: Final = 60.0
"""Longer than the 10 s allowed for probing an unresponsive mount plus the 30 s allowed for fusermount3."""
_LOCK_POLL_S: Final = 0.1
_LAYERS_MAX: Final = 16
"""The most dead mounts to remove from one mount point. Nobody stacks more on purpose."""
READ_AHEAD_KIB: Final = 8192
"""The kernel's read-ahead for sequential reads: eight full-size requests, so that several are in progress at once.

It must be set both in sysfs, whose value FUSE can only lower, and in the reply to INIT.
"""


class MountOptions(NamedTuple):
    """How to mount.

    - `source`: the device name that mount(8) shows.
    - `kernel_options`: keys of KERNEL_OPTIONS.
    - `allow_other`: let other users access the mount.
    - `max_minor`: caps the FUSE protocol version and its flags.
    - `handles`: let programs open files by handle (open_by_handle_at(2)).
    - `inodes_max`: the kernel is asked to forget the oldest inodes beyond this number.
    - `root`: the directory to mount.
    - `is_hard`: repeat calls that fail because of an outage, without a time limit.
    - `replaces`: the device number of the dead mount that this one replaces.
    """

    source: str
    kernel_options: tuple[str, ...] = ()
    allow_other: bool = False
    max_minor: int | None = None
    handles: bool = True
    inodes_max: int | None = None
    root: InodeId = ROOT
    is_hard: bool = False
    replaces: str | None = None


async def attach(mountpoint: Path, options: MountOptions) -> int:
    """Check the mount point, mount, and return the `/dev/fuse` descriptor.

    Raises the errors of `check_mountpoint` and `mount`, or Unavailable if another process keeps the mount point locked.
    """

    def check_and_mount() -> int:
        if options.replaces is None:
            check_mountpoint(mountpoint)
            return mount(mountpoint, options)
        _check_replaced(mountpoint, options.replaces)
        if os.geteuid() == 0 and (device := _swap(mountpoint, options)) is not None:
            return device
        with vacated(mountpoint, options.replaces) as path:
            return mount(path, options)

    async with _locked(mountpoint):
        return await asyncio.to_thread(check_and_mount)


@contextlib.asynccontextmanager
async def _locked(mountpoint: Path) -> AsyncIterator[None]:
    """Lock the mount point, so that two processes that find the same dead mount do not mount over each other.

    The lock is on the parent directory, because a mount hides the directory beneath it. If the parent is not readable,
    proceed without the lock.
    """
    try:
        above = os.open(mountpoint.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        yield
        return
    try:
        try:
            async with asyncio.timeout(_LOCK_TIMEOUT_S):
                while _is_locked_by_other(above):  # noqa: ASYNC110  # flock(2) has no asynchronous wait
                    await asyncio.sleep(_LOCK_POLL_S)
        except TimeoutError:
            raise Unavailable("another process is mounting here: try again later", str(mountpoint)) from None
        yield
    finally:
        os.close(above)


def _is_locked_by_other(directory: int) -> bool:
    """Try to lock the directory, and return whether another process holds the lock. False if locks are unsupported."""
    try:
        fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return error.errno == errno.EWOULDBLOCK
    return False


def check_mountpoint(mountpoint: Path) -> None:
    """Check that a mount can be created at `mountpoint`, and remove dead DFS mounts from it.

    A mount whose process may be alive is never removed. Raises NotSupported without FUSE, NotFound, NotADirectory, or
    Exists if DFS is already mounted there.
    """
    if not Path(_DEVICE).exists():
        raise NotSupported(f"FUSE is not available: {_DEVICE} is missing")
    remove_dead_mounts(mountpoint)
    try:
        is_directory = stat.S_ISDIR(mountpoint.stat().st_mode)
    except FileNotFoundError:
        raise NotFound("the mount point does not exist", str(mountpoint)) from None
    except OSError as error:
        raise InputOutput(error.strerror or str(error), str(mountpoint)) from error
    if not is_directory:
        raise NotADirectory("the mount point is not a directory", str(mountpoint))


@contextlib.contextmanager
def vacated(mountpoint: Path, device: str) -> Iterator[Path]:
    """Remove the dead mount with this device number, and yield the path at which to mount its replacement. Blocks.

    Programs get errors until the block ends. Raises NotFound if the mount is gone, Exists or NotSupported.
    """
    _check_replaced(mountpoint, device)
    with moved_aside(mountpoint) as path:
        _check_replaced(path, device)
        remove_dead_mounts(path)
        yield path


def _check_replaced(mountpoint: Path, device: str) -> None:
    if device_at(mountpoint) != device:
        raise NotFound("the dead mount has been unmounted", str(mountpoint))


def _swap(mountpoint: Path, options: MountOptions) -> int | None:
    """Replace a dead mount without ever uncovering the directory, to which a program that retries would write.

    mount(2) can only mount on top, so the new mount is then moved beneath the dead one. Return its descriptor, or None
    if the kernel cannot do that, as before Linux 6.5. Raises the errors of `mount`.
    """
    path = os.fsencode(mountpoint)
    with mounted(mountpoint) as dead, contextlib.ExitStack() as undo:
        if dead is None or dead.life() is not Life.DEAD:
            return None
        device = mount(mountpoint, options)
        undo.callback(os.close, device)
        try:
            try:
                copy = system_call(_OPEN_TREE, _AT_FDCWD, path, _OPEN_TREE_CLONE | os.O_CLOEXEC)
            finally:
                _umount2(str(mountpoint), _MNT_DETACH)
            try:
                system_call(_MOVE_MOUNT, copy, b"", _AT_FDCWD, path, _MOVE_BENEATH)
            finally:
                os.close(copy)
        except OSError as error:
            log.info(event("cannot mount beneath the dead mount: moving it aside", reason=error))
            return None
        _umount2(dead.path(), _MNT_DETACH)
        undo.pop_all()
        return device


def remove_dead_mounts(mountpoint: Path) -> None:
    """Unmount the DFS mounts at `mountpoint` that are no longer served. Raises Exists at one that may be alive."""
    for _ in range(_LAYERS_MAX):
        with mounted(mountpoint) as found:
            if found is None:
                break
            _unmount_dead(mountpoint, found)


def _unmount_dead(mountpoint: Path, found: Mounted) -> None:
    """Unmount a mount whose process has died, or that was fenced. Raises Exists if it may be alive."""
    life = found.life()
    if life is Life.SILENT:
        raise Exists("already mounted, but not responding: remove it with `dfs umount --lazy`", str(mountpoint))
    if life is not Life.DEAD:
        raise Exists("already mounted", str(mountpoint))
    log.warning(event("unmounting a mount whose process has died", mountpoint=mountpoint))
    try:
        if os.geteuid() == 0:
            _umount2(found.path(), _MNT_DETACH)  # not by path: another mount may have replaced this one
            return
        with mounted(mountpoint) as now:
            if now is not None and now.mount_id == found.mount_id:
                unmount(mountpoint, lazy=True)
    except DfsError as error:
        with mounted(mountpoint) as now:
            if now is not None and now.mount_id == found.mount_id:
                raise
        log.info(event("dead mount already unmounted by another process", mountpoint=mountpoint, reason=error))


def mount(mountpoint: Path, options: MountOptions) -> int:
    """Mount and return the `/dev/fuse` descriptor. Raises NotPermitted, NotSupported or InputOutput."""
    if os.geteuid() != 0:
        return _mount_with_helper(mountpoint, options)
    device = _mount_as_root(mountpoint, options)
    _raise_read_ahead(mountpoint)
    return device


def remount(mountpoint: Path, flags: int) -> None:
    """Change the mount(2) flags of a DFS mount. Needs root. Raises NotFound if there is none, or InputOutput."""
    with mounted(mountpoint) as found:
        if found is None:
            raise NotFound("not a DFS mount", str(mountpoint))
        libc = ctypes.CDLL(None, use_errno=True)
        path = found.path().encode()
        if libc.mount(None, path, None, ctypes.c_ulong(MS_REMOUNT | flags), None) != 0:
            raise InputOutput(f"cannot remount: {os.strerror(ctypes.get_errno())}", str(mountpoint))


def unmount(mountpoint: Path, *, lazy: bool = False) -> None:
    """Unmount; with `lazy`, even if the mount is busy. Raises InputOutput, or NotSupported without fusermount3."""
    if os.geteuid() == 0:
        _umount2(str(mountpoint), _MNT_DETACH if lazy else 0)
        return
    command = [_helper(), "-u", *(["-z"] if lazy else []), "--", str(mountpoint)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=_FUSERMOUNT_S, check=False)
    if done.returncode:
        raise InputOutput(done.stderr.strip() or "cannot unmount", str(mountpoint))


def _umount2(path: str, flags: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.umount2(os.fsencode(path), flags) != 0:
        raise InputOutput(f"cannot unmount: {os.strerror(ctypes.get_errno())}", path)


def _data(options: MountOptions) -> list[str]:
    return ["default_permissions", *(["allow_other"] if options.allow_other else [])]


def _mount_as_root(mountpoint: Path, options: MountOptions) -> int:
    device = _open_device()
    data = [
        f"fd={device}", "rootmode=40000", f"user_id={os.getuid()}", f"group_id={os.getgid()}", *_data(options)
    ]  # fmt: skip
    flags = flags_of(options.kernel_options)
    libc = ctypes.CDLL(None, use_errno=True)
    result = libc.mount(
        options.source.encode(),
        os.fsencode(mountpoint),
        FSTYPE.encode(),
        ctypes.c_ulong(flags),
        ",".join(data).encode(),
    )
    if result != 0:
        code = ctypes.get_errno()
        os.close(device)
        raise _mount_error(code, str(mountpoint))
    return device


def _raise_read_ahead(mountpoint: Path) -> None:
    """Raise the kernel's read-ahead to READ_AHEAD_KIB if possible. In a container, /sys is read-only."""
    try:
        with mounted(mountpoint) as found:
            if found is None:
                return  # already unmounted
            setting = Path(f"/sys/class/bdi/{found.device}/read_ahead_kb")
        if int(setting.read_text()) < READ_AHEAD_KIB:
            setting.write_text(str(READ_AHEAD_KIB))
    except OSError as error:
        log.info(event("cannot raise the kernel's read-ahead", reason=error))


def _mount_error(code: int, path: str) -> DfsError:
    if code == errno.EPERM:
        return NotPermitted("mounting is not permitted here", path)
    if code == errno.ENODEV:
        return NotSupported("the kernel does not support FUSE", path)
    return InputOutput(f"cannot mount: {os.strerror(code)}", path)


def _open_device() -> int:
    try:
        return os.open(_DEVICE, os.O_RDWR | os.O_CLOEXEC)
    except OSError as error:
        raise NotSupported(f"FUSE is not available: {error}") from None


def _mount_with_helper(mountpoint: Path, options: MountOptions) -> int:
    """Mount with the setuid `fusermount3`, which checks permissions and passes the descriptor back over a socket."""
    words = [*_data(options), f"fsname={options.source}", "subtype=dfs", *for_fusermount(options.kernel_options)]
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    with ours, theirs:
        command = [_helper(), "-o", ",".join(word.replace(",", "\\,") for word in words), "--", str(mountpoint)]
        done = subprocess.run(
            command,
            env={**os.environ, "_FUSE_COMMFD": str(theirs.fileno())},
            pass_fds=[theirs.fileno()],
            capture_output=True,
            text=True,
            timeout=_FUSERMOUNT_S,
            check=False,
        )
        theirs.close()
        if done.returncode:
            raise NotPermitted(done.stderr.strip() or "fusermount3 failed", str(mountpoint))
        _, ancillary, _, _ = ours.recvmsg(1, socket.CMSG_SPACE(4))
        for level, kind, data in ancillary:
            if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                descriptor = array.array("i", data[:4])[0]
                os.set_inheritable(descriptor, False)
                return descriptor
    raise InputOutput("fusermount3 did not return a FUSE descriptor", str(mountpoint))


def _helper() -> str:
    found = shutil.which("fusermount3") or shutil.which("fusermount")
    if found is None:
        raise NotSupported("fusermount3 is not installed: only root can mount (Debian: apt-get install fuse3)")
    return found
