"""The port between the kernel's bindings and the file system: inodes and handles, no FUSE and no paths.

A binding translates requests of the kernel into these calls and their results into answers; `vfs.VFS` is
the implementation. Every call raises DfsError, whose errno the kernel gets, and nothing else on purpose.
Calls run concurrently on one event loop. One that is cancelled (the program was interrupted) leaves either
all or nothing of its effect, and the kernel is told EINTR. Only `fallocate` may have zeroed a file, and not grown it.
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple, NewType, Protocol

from msgspec import Struct

from dfslib.errors import DfsError, Unavailable
from dfslib.model import Attr, InodeId

FLUSH_XATTR: Final = b"system.dfs.flush"
"""Who reads it waits until the namenode has all that was done on the mount: ETXTBSY where that takes too long, EIO
where something is lost. Unlike syncfs(2) it tells of a loss each time."""

Handle = NewType("Handle", int)
"""Names an open file or directory in this process."""
LockOwner = NewType("LockOwner", int)
"""The kernel's opaque name for who holds a lock: a process' table of files (POSIX), or an open file (flock, OFD)."""
Buffer = bytes | bytearray | memoryview
ReadDone = Callable[[Buffer | DfsError | None], None]
"""Is told what became of a read: see `FileSystem.begin_read`."""


KERNEL_PID: Final = -1


class Caller(Struct, frozen=True, gc=False):
    """Who asks. `pid`: of the thread, 0 where it is in a PID namespace that cannot be seen from here, KERNEL_PID where
    the kernel itself writes what programs wrote into memory."""

    uid: int
    gid: int
    pid: int


class AttrUpdate(NamedTuple):
    """What setattr is to change; None leaves as it is. `now_*` takes the time of the change."""

    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    size: int | None = None
    atime_ns: int | None = None
    mtime_ns: int | None = None
    now_atime: bool = False
    now_mtime: bool = False
    kill_privileges: bool = False
    """Also clear setuid, and setgid where the group may execute (what a write or chown by others does)."""


class Opened(NamedTuple):
    """`keep_cache`: what the kernel has of the content is still right. `direct`: it must keep none. `backing`: the file
    of `Backings` that it reads in place of this one, and keeps nothing; with `direct` it only maps that one."""

    handle: Handle
    keep_cache: bool = False
    direct: bool = False
    backing: int = 0


class DirectoryEntry(NamedTuple):
    """An entry of a listing. `cookie`: give it to `readdir` to go on behind this entry. `.` and `..` are
    there, first, with attributes of which only ino and type need be right."""

    name: bytes
    attr: Attr
    cookie: int


class Space(NamedTuple):
    """As statfs(2) has it: sizes in bytes; of a cluster, divided by the number of copies."""

    total: int
    free: int
    available: int
    files: int
    free_files: int


class LockKind(enum.IntEnum):
    READ = 0
    WRITE = 1
    UNLOCK = 2


class Lock(NamedTuple):
    """A POSIX lock on bytes [start, end]; `end` is the last byte, (1 << 63) - 1 for all to come. A flock
    covers everything. `pid` is who holds it, for F_GETLK. `receipt`: the namenode's proof of the grant."""

    kind: LockKind
    start: int
    end: int
    pid: int
    receipt: bytes = b""

    def overlaps(self, other: Lock) -> bool:
        """Whether some byte is in both."""
        return self.start <= other.end and other.start <= self.end


class Backings(Protocol):
    """Files of this host that the kernel reads itself, in place of files of the mount."""

    def add(self, descriptor: int) -> int:
        """The file's number for `Opened.backing`, until `remove`. The descriptor stays the caller's, and need not stay
        open. Raises OSError."""
        ...

    def remove(self, number: int) -> None:
        """What is open with it goes on with it."""
        ...


class NotRevalidated(Unavailable):
    """A lookup failed in an outage. The kernel has that name cached, and it may still be correct."""


class Notifier(Protocol):
    """How the file system reaches into the kernel's caches. Safe to call from the event loop: what blocks
    happens elsewhere, in the order of the calls."""

    @property
    def backings(self) -> Backings | None:
        """None where the kernel reads no files itself."""
        ...

    def invalidate_inode(self, ino: InodeId, *, attributes_only: bool = False) -> Awaitable[None]:
        """Drop an inode's attributes and pages; done when the kernel has. Unknown inodes are fine."""
        ...

    def show_end(self, ino: InodeId, size: Callable[[], int]) -> Awaitable[None]:
        """A file has at least so many bytes; done when the kernel knows. No page changes. Dropped attributes are not
        enough: appends, mappings and sendfile(2) go by the size that it has, without asking.

        `size` is called in another thread, at the last moment: nothing lowers a size that comes behind a truncation.
        This does not keep the order of the other calls, nor wait for them."""
        ...

    def invalidate_entry(self, parent: InodeId, name: bytes) -> Awaitable[None]:
        """Drop a name, which also detaches the mounts at and below it. Unknown names are ignored.

        The order is kept only within a directory, so that one which a waiting program has locked delays no other."""
        ...

    @property
    def can_expire(self) -> bool:
        """Whether `expire` reaches the names."""
        ...

    def expire(self, names: Sequence[tuple[InodeId, bytes]], inodes: Sequence[InodeId]) -> Awaitable[None]:
        """Have names, each in its directory, and attributes of inodes asked for again before they are used. Who works
        below such a name goes on there, which `invalidate_entry` does not promise.

        This also waits for earlier calls of `invalidate_entry` in these directories; if none is given, in all."""
        ...

    def invalidate_all(self) -> Awaitable[None]:
        """Drop the attributes and pages of every inode that the kernel knows."""
        ...

    def knows(self, ino: InodeId) -> bool:
        """Whether the kernel knows the inode: it is the top directory, or was given and is not forgotten."""
        ...


class FileSystem(Protocol):
    """Names are bytes without '/' and NUL. `mode` has permission bits only (07777), umask already applied."""

    def attach(self, notifier: Notifier) -> None:
        """Called once, before the first request."""
        ...

    def refusal(self) -> DfsError | None:
        """Why programs may do nothing here now; None where they may. They are to be answered with it, but for those
        that give something up, and the kernel, which brings what they wrote before."""
        ...

    def when_refused(self, tell: Callable[[DfsError], None]) -> None:
        """`tell` is called when that begins: whoever waits has no reason to wait on."""
        ...

    def when_probed(self, receive_closes: Callable[[InodeId], Awaitable[None]]) -> None:
        """`receive_closes` is called before another host is refused because a file is open here. It returns when
        `release` has been called for the closes that programs have already made: the kernel sends those later."""
        ...

    def cache_s(self, ino: InodeId) -> float:
        """For how long the kernel may keep the attributes of an inode and the name that led to it, which it is given
        now, in seconds. To be asked, and the answer to be written, in the step of the event loop in which a call has
        returned."""
        ...

    async def lookup(self, caller: Caller, parent: InodeId, name: bytes) -> Attr: ...
    def find_name(self, caller: Caller, parent: InodeId, name: bytes) -> Attr | None:
        """What `lookup` would answer, where that is known without asking anybody."""
        ...

    def is_missing(self, caller: Caller, parent: InodeId, name: bytes) -> bool:
        """Whether it is known without asking anybody that `lookup` would raise NotFound."""
        ...

    def forget(self, ino: InodeId) -> None:
        """The kernel knows this inode no more: its last reference went."""
        ...

    async def getattr(self, caller: Caller, ino: InodeId, handle: Handle | None) -> Attr: ...
    def find_attr(self, ino: InodeId) -> Attr | None:
        """What `getattr` would answer, where that is known without asking anybody."""
        ...

    async def setattr(self, caller: Caller, ino: InodeId, update: AttrUpdate, handle: Handle | None) -> Attr: ...
    async def readlink(self, caller: Caller, ino: InodeId) -> bytes: ...
    async def mknod(self, caller: Caller, parent: InodeId, name: bytes, mode: int, rdev: int) -> Attr:
        """`mode` with the type bits (S_IFREG, S_IFIFO, ...) as mknod(2) has them."""
        ...

    async def mkdir(self, caller: Caller, parent: InodeId, name: bytes, mode: int) -> Attr: ...
    async def symlink(self, caller: Caller, parent: InodeId, name: bytes, target: bytes) -> Attr: ...
    async def link(self, caller: Caller, ino: InodeId, parent: InodeId, name: bytes) -> Attr: ...
    async def unlink(self, caller: Caller, parent: InodeId, name: bytes) -> None: ...
    async def rmdir(self, caller: Caller, parent: InodeId, name: bytes) -> None: ...
    async def rename(
        self, caller: Caller, parent: InodeId, name: bytes, new_parent: InodeId, new_name: bytes, flags: int
    ) -> None:
        """`flags`: RENAME_NOREPLACE (1), RENAME_EXCHANGE (2); others raise InvalidArgument."""
        ...

    async def create(
        self, caller: Caller, parent: InodeId, name: bytes, mode: int, flags: int, *, kill_privileges: bool = False
    ) -> tuple[Attr, Opened]:
        """open(2) with O_CREAT of a name that the kernel does not know; with O_EXCL it must be new. `kill_privileges`:
        as `open`."""
        ...

    async def open(self, caller: Caller, ino: InodeId, flags: int, *, kill_privileges: bool = False) -> Opened:
        """`flags` as open(2) has them; O_TRUNC cuts the file to nothing in the same step, and, with `kill_privileges`,
        clears setuid and setgid. Raises Stale where
        the name that led here may lead elsewhere by now: the kernel then looks it up again, and comes again."""
        ...

    def find_open(self, caller: Caller, ino: InodeId, flags: int) -> Opened | None:
        """What `open` would answer, where that is known without asking anybody: then it is open."""
        ...

    async def read(self, handle: Handle, offset: int, size: int) -> Sequence[Buffer]:
        """Up to `size` bytes in pieces, fewer only at the end of the file. Holes are zeros."""
        ...

    def begin_read(self, handle: Handle, offset: int, size: int, done: ReadDone) -> bool:
        """`read`, without a task, where one piece of one block has it all. False where it is no such read, and nothing
        is begun; else `done` is called once, perhaps before this returns: with the bytes, with what went wrong, or
        with None where that is for `read` to find out. Bytes may come from another thread, and are gone when `done`
        returns."""
        ...

    async def write(
        self,
        caller: Caller,
        handle: Handle,
        offset: int,
        data: Buffer,
        *,
        append: bool,
        kill_privileges: bool = False,
        sync: bool = False,
    ) -> int:
        """The count of bytes taken, all of them. `data` belongs to the callee from now on. `append`: O_APPEND is set at
        the moment (fcntl(2) may have changed it since the open), and the offset is the kernel's guess. `sync`: it has
        O_DSYNC or RWF_DSYNC. The kernel follows such a write with an fsync, except on a `direct` handle."""
        ...

    async def flush(self, handle: Handle, owner: LockOwner) -> None:
        """A descriptor was closed: give the content to the datanodes, release the owner's POSIX locks.
        Raises what a write that was taken before came to."""
        ...

    def has_flushed(self, handle: Handle, owner: LockOwner) -> bool:
        """Whether `flush` has nothing to wait for, and succeeds; then this is that close."""
        ...

    async def fsync(self, handle: Handle, *, data_only: bool) -> None:
        """Everything durable on the datanodes. Raises what a write that was taken before came to."""
        ...

    async def release(self, handle: Handle) -> None:
        """The last descriptor of an open file is closed. What was locked through it and is locked still goes."""
        ...

    def begin_release(self, handle: Handle) -> bool:
        """`release`, where nobody has to wait for anything. Else False, and nothing is done."""
        ...

    async def fallocate(self, caller: Caller, handle: Handle, mode: int, offset: int, length: int) -> None:
        """fallocate(2): 0, KEEP_SIZE, PUNCH_HOLE | KEEP_SIZE, ZERO_RANGE; others raise NotSupported."""
        ...

    async def seek(self, handle: Handle, offset: int, whence: int) -> int:
        """lseek(2) with SEEK_DATA or SEEK_HOLE. Raises NoSuchOffset."""
        ...

    async def copy_range(
        self, caller: Caller, source: Handle, source_offset: int, target: Handle, target_offset: int, length: int
    ) -> int:
        """copy_file_range(2); the count of bytes copied."""
        ...

    async def opendir(self, caller: Caller, ino: InodeId) -> Opened: ...
    def find_directory(self, caller: Caller, ino: InodeId) -> Opened | None:
        """What `opendir` would answer, where that is known without asking anybody: then it is open."""
        ...

    async def readdir(self, caller: Caller, handle: Handle, cookie: int) -> Sequence[DirectoryEntry]:
        """Some entries behind `cookie` (0: from the beginning); none at the end. What was there all the time
        comes exactly once."""
        ...

    def find_entries(self, handle: Handle, cookie: int) -> Sequence[DirectoryEntry] | None:
        """What `readdir` would answer, where that is known without asking anybody."""
        ...

    def releasedir(self, handle: Handle) -> None: ...
    async def fsyncdir(self, handle: Handle) -> None: ...
    async def syncfs(self) -> None:
        """Return when all that was done is on disks. Raises what keeps it from that, and once that some is lost."""
        ...

    async def statfs(self, ino: InodeId) -> Space:
        """Of the disks on which an inode's files lie."""
        ...

    async def getxattr(self, caller: Caller, ino: InodeId, name: bytes) -> bytes:
        """Raises NoAttribute."""
        ...

    async def setxattr(self, caller: Caller, ino: InodeId, name: bytes, value: bytes, flags: int) -> None:
        """`flags`: XATTR_CREATE (1), XATTR_REPLACE (2)."""
        ...

    async def listxattr(self, caller: Caller, ino: InodeId) -> Sequence[bytes]: ...
    async def removexattr(self, caller: Caller, ino: InodeId, name: bytes) -> None: ...
    async def get_lock(self, handle: Handle, owner: LockOwner, lock: Lock) -> Lock | None:
        """A lock that is in the way of this one, if there is any (F_GETLK)."""
        ...

    async def set_lock(self, handle: Handle, owner: LockOwner, lock: Lock, *, flock: bool, wait: bool) -> None:
        """Raises WouldBlock where it is held and not to be waited for, Deadlock."""
        ...
