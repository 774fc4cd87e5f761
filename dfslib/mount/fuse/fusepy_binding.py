"""The portable binding over libfuse, for macOS and other systems where /dev/fuse cannot be used directly.

libfuse's path-based interface limits it:

- There is no invalidation, so the kernel caches no attributes and every stat goes to the namenode.
- The kernel caches pages by path and not by file, so each open drops them.
- SEEK_DATA, SEEK_HOLE and copy_file_range(2) are not forwarded. With fusepy, neither is fallocate(2), and flock(2)
  holds only within one host. fcntl(2) locks hold across hosts.
- renameat2(2) with flags needs libfuse 3.
- The kernel checks only the mode, so this module checks ACLs too. They can thus deny access, but grant none.
- Requests cannot be interrupted, even while they wait for a lock or an unreachable namenode.
- A whole directory listing is held in memory.
- An open file that is removed is renamed to .fuse_hidden... until it is closed, because libfuse needs a path for it.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import fcntl
import logging
import os
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from dfslib.errors import AccessDenied, DfsError, InputOutput, InvalidArgument, NoAttribute, NotSupported, Stale
from dfslib.model import FLUSH_XATTR, ROOT, TYPE_BITS, Attr, InodeId
from dfslib.mount.fuse import libfuse
from dfslib.mount.fuse.mounting import unmount
from dfslib.mount.fuse.stop_signals import stopped_by_signals
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import settle
from dfslib.security.modes import EXECUTE, READ, SEARCH, WRITE
from dfslib.vfs.cache.file import open_mode
from dfslib.vfs.capabilities import may_access, open_needs
from dfslib.vfs.filesystem import (
    RENAME_WHITEOUT,
    AttrUpdate,
    Caller,
    FileSystem,
    Handle,
    Lock,
    LockKind,
    LockOwner,
    Opened,
)
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.fusepy")

T = TypeVar("T")

_ENCODING: Final = "latin-1"
"""Maps every byte to a character and back. Names are bytes, but fusepy requires text."""
_UTIME_NOW: Final = (1 << 30) - 1
_UTIME_OMIT: Final = (1 << 30) - 2
_NO_ID: Final = (1 << 32) - 1
_XATTR_PREFIXES: Final = (b"user.", b"trusted.")
"""Under libfuse 2, no kernel enforces ACLs, and not every kernel checks who sets them or `security.` attributes."""
_ALWAYS_ALLOWED: Final = frozenset({"init", "destroy", "flush", "release", "releasedir"})
"""Operations that run even while the mount refuses service."""
_LOCK_KINDS: Final = {
    fcntl.F_RDLCK: LockKind.READ,
    fcntl.F_WRLCK: LockKind.WRITE,
    fcntl.F_UNLCK: LockKind.UNLOCK,
}
_FLOCK_KINDS: Final = {
    fcntl.LOCK_SH: LockKind.READ,
    fcntl.LOCK_EX: LockKind.WRITE,
    fcntl.LOCK_UN: LockKind.UNLOCK,
}
_LAST: Final = (1 << 63) - 1
"""The end offset of a lock that extends to the end of the file."""

_SPAN: Final = [("start", ctypes.c_int64), ("len", ctypes.c_int64), ("pid", ctypes.c_int)]
_HOW: Final = [("type", ctypes.c_short), ("whence", ctypes.c_short)]


class _Flock(ctypes.Structure):
    """struct flock of fcntl(2)."""

    _fields_ = [*_SPAN, *_HOW] if sys.platform == "darwin" else [*_HOW, *_SPAN]


class _NoNotifier:
    """Nothing is cached, so there is nothing to invalidate."""

    backings = None
    can_expire = False

    def knows(self, ino: InodeId) -> bool:
        return False

    async def invalidate_inode(self, ino: InodeId, *, attributes_only: bool = False) -> None:
        return

    async def show_end(self, ino: InodeId, size: Callable[[], int]) -> None:
        return

    async def invalidate_entry(self, parent: InodeId, name: bytes, *, expire_only: bool = False) -> None:
        return

    async def expire(self, names: Sequence[tuple[InodeId, bytes]], inodes: Sequence[InodeId]) -> None:
        return

    async def invalidate_all(self) -> None:
        return


async def serve(
    filesystem: FileSystem,
    mountpoint: Path,
    binding: str,
    options: dict[str, object],
    ready: Callable[[], None],
    executor: Executor,
    *,
    first_at: Path | None = None,
) -> None:
    """Mount, call `ready` once mounted, and serve until unmounted.

    `binding` is a key of libfuse.BINDINGS. `options` go to libfuse (`ro`, `allow_other`, `fsname=`, ...). `first_at`
    is the mount point's path until `ready` returns. Raises NotSupported, or InvalidArgument if libfuse cannot mount.
    """
    fuse = libfuse.load(binding)
    filesystem.attach(_NoNotifier())
    loop = asyncio.get_running_loop()

    def mounted() -> None:
        log.info(event("mounted", mountpoint=mountpoint, binding=fuse.__name__))
        loop.call_soon_threadsafe(ready)

    operations = _Operations(filesystem, loop, fuse, mounted)
    ended: asyncio.Future[None] = loop.create_future()
    run = partial(_run, fuse, operations, first_at or mountpoint, options, loop, ended)
    thread = executor.thread(run, "fusepy", daemon=True)
    stops: set[asyncio.Task[None]] = set()

    async def stop() -> None:
        if not await loop.run_in_executor(None, _try_unmount, mountpoint):
            settle(ended, None)  # not mounted yet

    def begin_stop() -> None:
        if all(task.done() for task in stops):
            stops.add(loop.create_task(stop(), name="stop"))

    with stopped_by_signals(begin_stop):  # libfuse keeps signal handlers that are already installed
        thread.start()
        await ended
        await asyncio.gather(*stops)


def _try_unmount(mountpoint: Path) -> bool:
    """Unmount, lazily if the mount is busy, and return whether that succeeded."""
    if sys.platform != "linux":
        return subprocess.run(["umount", str(mountpoint)], check=False).returncode == 0
    for lazy in (False, True):
        try:
            unmount(mountpoint, lazy=lazy)
        except DfsError as error:
            log.warning(event("cannot unmount", mountpoint=mountpoint, lazy=lazy, reason=error))
        else:
            return True
    return False


def _run(
    fuse: Any,
    operations: _Operations,
    mountpoint: Path,
    options: dict[str, object],
    loop: asyncio.AbstractEventLoop,
    ended: asyncio.Future[None],
) -> None:
    own = {
        "raw_fi": True,
        "encoding": _ENCODING,
        "foreground": True,
        "use_ino": True,
        "default_permissions": True,
        "attr_timeout": 0,
        "entry_timeout": 0,
        "negative_timeout": 0,
    }
    if sys.platform == "linux":
        own["big_writes"] = True
    failure: DfsError | None = None
    try:
        libfuse.mount(fuse, operations, os.fsencode(mountpoint).decode(_ENCODING), **{**own, **options})
    except RuntimeError as error:
        failure = InvalidArgument(f"libfuse could not mount (status {error}); see its message above", str(mountpoint))
    except Exception as error:
        log.exception("libfuse failed")
        failure = InputOutput(f"libfuse failed: {error!r}", str(mountpoint))
    loop.call_soon_threadsafe(settle, ended, None, failure)


class _Operations:
    """The callbacks for libfuse's threads. Each resolves its path to an inode and makes one `FileSystem` call."""

    use_ns: Final = True
    flag_nullpath_ok: Final = True
    flag_utime_omit_ok: Final = True

    def __init__(
        self, filesystem: FileSystem, loop: asyncio.AbstractEventLoop, fuse: Any, ready: Callable[[], None]
    ) -> None:
        self._fs = filesystem
        self._loop = loop
        self._fuse = fuse
        self._ready = ready
        self._open: dict[int, InodeId] = {}
        """The inode of each handle, because an open file may no longer have a path."""

    def __call__(self, operation: str, *args: Any) -> Any:
        refusal = self._fs.refusal()
        if refusal is not None and operation not in _ALWAYS_ALLOWED:
            raise self._fuse.FuseOSError(refusal.errno)
        try:
            return getattr(self, operation)(*args)
        except DfsError as error:
            raise self._fuse.FuseOSError(error.errno) from error
        except Exception as error:
            log.exception("request failed unexpectedly operation=%s", operation)
            raise self._fuse.FuseOSError(errno.EIO) from error

    def init(self, _: str) -> None:
        self._ready()

    def destroy(self, _: str) -> None:
        return

    def getattr(self, path: str | None, fi: Any = None) -> dict[str, int]:
        caller = self._caller()
        return _stat(self._with(path, lambda ino, handle: self._fs.getattr(caller, ino, handle), fi))

    def access(self, _: str, __: int) -> int:
        return 0  # with default_permissions, the kernel has already checked

    def chmod(self, path: str, mode: int) -> None:
        self._set(path, AttrUpdate(mode=mode & 0o7777))

    def chown(self, path: str, uid: int, gid: int) -> None:
        self._set(
            path,
            AttrUpdate(
                uid=None if uid in (-1, _NO_ID) else uid,
                gid=None if gid in (-1, _NO_ID) else gid,
                kill_privileges=True,
            ),
        )

    def truncate(self, path: str | None, length: int, fi: Any = None) -> None:
        self._set(path, AttrUpdate(size=length), fi, WRITE)

    def utimens(self, path: str, times: tuple[int, int] | None) -> None:
        atime, mtime = times or (_UTIME_NOW, _UTIME_NOW)
        update = AttrUpdate(
            atime_ns=None if atime in (_UTIME_NOW, _UTIME_OMIT) else atime,
            mtime_ns=None if mtime in (_UTIME_NOW, _UTIME_OMIT) else mtime,
            now_atime=atime == _UTIME_NOW,
            now_mtime=mtime == _UTIME_NOW,
        )
        self._set(path, update, needs=WRITE)

    def readlink(self, path: str) -> str:
        caller = self._caller()
        return self._with(path, lambda ino, _: self._fs.readlink(caller, ino)).decode(_ENCODING)

    def mknod(self, path: str, mode: int, rdev: int) -> None:
        self._at(path, lambda parent, name, caller: self._fs.mknod(caller, parent, name, mode, rdev))

    def mkdir(self, path: str, mode: int) -> None:
        self._at(path, lambda parent, name, caller: self._fs.mkdir(caller, parent, name, mode & 0o7777))

    def symlink(self, path: str, target: str) -> None:
        raw = target.encode(_ENCODING)
        self._at(path, lambda parent, name, caller: self._fs.symlink(caller, parent, name, raw))

    def link(self, path: str, existing: str) -> None:
        async def run(parent: InodeId, name: bytes, caller: Caller) -> None:
            await self._fs.link(caller, await self._resolve(existing, caller), parent, name)

        self._at(path, run)

    def unlink(self, path: str) -> None:
        self._at(path, lambda parent, name, caller: self._fs.unlink(caller, parent, name))

    def rmdir(self, path: str) -> None:
        self._at(path, lambda parent, name, caller: self._fs.rmdir(caller, parent, name))

    def rename(self, old: str, new: str, flags: int = 0) -> None:
        async def run(parent: InodeId, name: bytes, caller: Caller) -> None:
            if flags & RENAME_WHITEOUT:  # on macOS this bit is RENAME_EXCL
                raise InvalidArgument("this binding does not support RENAME_WHITEOUT")
            folder, _, last = new.rpartition("/")
            target = await self._resolve(folder or "/", caller, WRITE | SEARCH)
            if target != parent:  # a directory that moves has its ".." changed
                await self._resolve(old, caller, WRITE, only_directory=True)
            await self._fs.rename(caller, parent, name, target, last.encode(_ENCODING), flags)

        self._at(old, run)

    def create(self, path: str, mode: int, fi: Any) -> int:
        attr, opened = self._at(
            path,
            lambda parent, name, caller: self._fs.create(
                caller, parent, name, mode & 0o7777, fi.flags, kill_privileges=caller.uid != 0
            ),
        )
        return self._note(fi, attr.ino, opened)

    def open(self, path: str, fi: Any) -> int:
        caller = self._caller()
        needs = EXECUTE if open_mode(fi.flags) is OpenMode.EXECUTE else open_needs(fi.flags)

        async def run(ino: InodeId, _: Handle | None) -> tuple[InodeId, Opened]:
            return ino, await self._fs.open(caller, ino, fi.flags, kill_privileges=caller.uid != 0)

        return self._note(fi, *self._with(path, run, needs=needs))

    def read(self, _: str | None, size: int, offset: int, fi: Any) -> bytes:
        return b"".join(self._wait(self._fs.read(Handle(fi.fh), offset, size)))

    def write(self, _: str | None, data: bytes, offset: int, fi: Any) -> int:
        caller = self._caller()
        append, sync = bool(fi.flags & os.O_APPEND), bool(fi.flags & os.O_DSYNC)
        return self._wait(
            self._fs.write(
                caller, Handle(fi.fh), offset, data, append=append, kill_privileges=caller.uid != 0, sync=sync
            )
        )

    def flush(self, _: str | None, fi: Any) -> None:
        self._wait(self._fs.flush(Handle(fi.fh), LockOwner(fi.lock_owner)))

    def fsync(self, _: str | None, data_only: int, fi: Any) -> None:
        self._wait(self._fs.fsync(Handle(fi.fh), data_only=bool(data_only)))

    def release(self, _: str | None, fi: Any) -> None:
        self._open.pop(fi.fh, None)
        self._wait(self._fs.release(Handle(fi.fh)))

    def opendir(self, path: str) -> int:
        caller = self._caller()
        return self._with(path, lambda ino, _: self._fs.opendir(caller, ino), needs=READ).handle

    def readdir(self, _: str | None, handle: int) -> Iterable[tuple[str, dict[str, int], int]]:
        caller, cookie = self._caller(), 0
        while entries := self._wait(self._fs.readdir(caller, Handle(handle), cookie)):
            for entry in entries:
                yield entry.name.decode(_ENCODING), _stat(entry.attr), 0
            cookie = entries[-1].cookie

    def releasedir(self, _: str | None, handle: int) -> None:
        async def release() -> None:  # the file system may be used only on the event loop
            self._fs.releasedir(Handle(handle))

        self._wait(release())

    def fsyncdir(self, _: str | None, __: int, handle: int) -> None:
        self._wait(self._fs.fsyncdir(Handle(handle)))

    def statfs(self, path: str) -> dict[str, int]:
        space = self._with(path, lambda ino, _: self._fs.statfs(ino))
        unit = 4096
        return {
            "f_bsize": unit,
            "f_frsize": unit,
            "f_blocks": space.total // unit,
            "f_bfree": space.free // unit,
            "f_bavail": space.available // unit,
            "f_files": space.files + space.free_files,
            "f_ffree": space.free_files,
            "f_favail": space.free_files,
            "f_namemax": 255,
        }

    def getxattr(self, path: str, name: str, _position: int = 0) -> bytes:
        if name == "security.capability":  # as for a local file without capabilities
            raise NoAttribute
        caller, raw = self._caller(), _xattr_name(name)
        return self._with(path, lambda ino, _: self._fs.getxattr(caller, ino, raw), needs=READ)

    def setxattr(self, path: str, name: str, value: bytes, flags: int, _position: int = 0) -> None:
        caller, raw = self._caller(), _xattr_name(name)
        self._with(path, lambda ino, _: self._fs.setxattr(caller, ino, raw, value, flags), needs=WRITE)

    def listxattr(self, path: str) -> list[str]:
        caller = self._caller()
        names = self._with(path, lambda ino, _: self._fs.listxattr(caller, ino))
        return [name.decode(_ENCODING) for name in names if name.startswith(_XATTR_PREFIXES)]

    def removexattr(self, path: str, name: str) -> None:
        caller, raw = self._caller(), _xattr_name(name)
        self._with(path, lambda ino, _: self._fs.removexattr(caller, ino, raw), needs=WRITE)

    def lock(self, _: str | None, fi: Any, command: int, pointer: Any) -> None:
        """Handle F_GETLK, F_SETLK and F_SETLKW. libfuse has already made the start offset absolute."""
        raw = ctypes.cast(pointer, ctypes.POINTER(_Flock)).contents
        end = raw.start + raw.len - 1 if raw.len else _LAST
        wanted = Lock(_LOCK_KINDS[raw.type], raw.start, end, raw.pid or self._caller().pid)
        handle, owner = Handle(fi.fh), LockOwner(fi.lock_owner)
        if command != fcntl.F_GETLK:
            wait = command == fcntl.F_SETLKW
            self._wait(self._fs.set_lock(handle, owner, wanted, flock=False, wait=wait))
            return
        found = self._wait(self._fs.get_lock(handle, owner, wanted))
        raw.type = fcntl.F_UNLCK
        if found is not None:
            raw.type = fcntl.F_RDLCK if found.kind is LockKind.READ else fcntl.F_WRLCK
            raw.whence, raw.start, raw.pid = os.SEEK_SET, found.start, found.pid
            raw.len = 0 if found.end == _LAST else found.end - found.start + 1

    def flock(self, _: str, fi: Any, how: int) -> None:
        kind = next(kind for flag, kind in _FLOCK_KINDS.items() if how & flag)
        wanted, wait = Lock(kind, 0, _LAST, self._caller().pid), not how & fcntl.LOCK_NB
        self._wait(self._fs.set_lock(Handle(fi.fh), LockOwner(fi.lock_owner), wanted, flock=True, wait=wait))

    def fallocate(self, _: str | None, mode: int, offset: int, length: int, fi: Any) -> None:
        self._wait(self._fs.fallocate(self._caller(), Handle(fi.fh), mode, offset, length))

    def _caller(self) -> Caller:
        return Caller(*self._fuse.fuse_get_context())

    def _note(self, fi: Any, ino: InodeId, opened: Opened) -> int:
        fi.fh, fi.keep_cache, fi.direct_io = opened.handle, False, opened.direct
        self._open[opened.handle] = ino
        return 0

    def _set(self, path: str | None, update: AttrUpdate, fi: Any = None, needs: int = 0) -> None:
        caller = self._caller()
        self._with(path, lambda ino, handle: self._fs.setattr(caller, ino, update, handle), fi, needs)

    def _with(
        self,
        path: str | None,
        call: Callable[[InodeId, Handle | None], Coroutine[Any, Any, T]],
        fi: Any = None,
        needs: int = 0,
    ) -> T:
        """Run `call` on the inode that is open as `fi`, or else on the inode at `path`. For `needs`, see `_resolve`."""
        caller = self._caller()

        async def run() -> T:
            if fi is not None:
                return await call(self._open[fi.fh], Handle(fi.fh))
            if path is None:
                raise Stale("the file was removed, and is known by no path")
            return await call(await self._resolve(path, caller, needs), None)

        return self._wait(run())

    def _at(self, path: str, call: Callable[[InodeId, bytes, Caller], Coroutine[Any, Any, T]]) -> T:
        """Run `call` to change the last name of `path` in its parent directory."""
        caller = self._caller()
        folder, _, name = path.rpartition("/")

        async def run() -> T:
            parent = await self._resolve(folder or "/", caller, WRITE | SEARCH)
            return await call(parent, name.encode(_ENCODING), caller)

        return self._wait(run())

    async def _resolve(self, path: str, caller: Caller, needs: int = 0, *, only_directory: bool = False) -> InodeId:
        """Return the inode at an absolute path. The kernel has already resolved any symbolic links in it.

        Raises AccessDenied if the parent's ACL denies searching it, or the inode's own denies the permissions `needs`.
        The kernel looks up every name that a program passes, so the directories above need no check here.
        """
        names = [name for name in path.encode(_ENCODING).split(b"/") if name]
        ino = ROOT
        passed: list[InodeId] = []
        found = None
        if caller.uid != 0 and (len(names) == 1 or (needs and not names)):
            found = await self._fs.getattr(caller, ROOT, None)
        try:
            for name in names:
                if found is not None and len(passed) == len(names) - 1:
                    _require(caller, found, SEARCH)
                found = await self._fs.lookup(caller, ino, name)
                passed.append(ino := found.ino)
        finally:
            for looked_up in passed[:-1]:
                self._fs.forget(looked_up)
        if found is not None and needs and (found.is_dir or not only_directory):
            _require(caller, found, needs)
        return ino

    def _wait(self, call: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(call, self._loop).result()


def _require(caller: Caller, attr: Attr, needs: int) -> None:
    """Raise AccessDenied if an ACL denies the caller these permissions. For the owner, the mode says it all."""
    if attr.acl and caller.uid != attr.uid and not may_access(caller, attr, needs):
        raise AccessDenied


def _xattr_name(name: str) -> bytes:
    raw = name.encode(_ENCODING)
    if not raw.startswith(_XATTR_PREFIXES) and raw != FLUSH_XATTR:
        raise NotSupported("a libfuse mount supports only user.* and trusted.* attributes")
    return raw


def _stat(attr: Attr) -> dict[str, int]:
    return {
        "st_ino": attr.ino,
        "st_mode": TYPE_BITS[attr.type] | attr.mode,
        "st_nlink": attr.nlink,
        "st_uid": attr.uid,
        "st_gid": attr.gid,
        "st_rdev": attr.rdev,
        "st_size": attr.size,
        "st_blksize": 1 << 17,
        "st_blocks": -(-attr.allocated // 512),
        "st_atime": attr.atime_ns,
        "st_mtime": attr.mtime_ns,
        "st_ctime": attr.ctime_ns,
    }
