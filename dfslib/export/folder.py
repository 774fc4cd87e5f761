"""Read access to an exported folder. Methods block on disk I/O unless they are named `..._from_memory`.

Every path is opened beneath the folder's descriptor, so no path, symlink or race can escape from it.
"""

from __future__ import annotations

import errno
import fcntl
import logging
import os
import posixpath
import stat
from array import array
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dfslib.errors import (
    AccessDenied,
    DfsError,
    Exists,
    FileTooLarge,
    InputOutput,
    InvalidArgument,
    IsADirectory,
    NameTooLong,
    NoAttribute,
    NoSpace,
    NoSuchOffset,
    NotADirectory,
    NotEmpty,
    NotFound,
    ReadOnly,
    Stale,
    TooManyLinks,
    TooManyLocks,
    TooManySymlinks,
    WouldBlock,
)
from dfslib.export.attributes import attr_of, is_settled, settled_stat
from dfslib.export.listings import Listings
from dfslib.export.owners import NOTED, PREFIX, noted_owner
from dfslib.export.quick_reads import QuickReads
from dfslib.model import Attr, Entry, FileType, InodeId, User
from dfslib.runtime.beneath import open_beneath, require_beneath
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import FSTYPE, mount_id
from dfslib.security.modes import LIST, READ, SEARCH, require
from dfslib.wire.exports import Space

log = logging.getLogger("dfs.export")

_ERRORS: Final[dict[int, type[DfsError]]] = {
    errno.EEXIST: Exists,
    errno.ENOTEMPTY: NotEmpty,
    errno.EISDIR: IsADirectory,
    errno.EROFS: ReadOnly,
    errno.ENOSPC: NoSpace,
    errno.EDQUOT: NoSpace,
    errno.EFBIG: FileTooLarge,
    errno.EMLINK: TooManyLinks,
    errno.ENODATA: NoAttribute,
    errno.ENOENT: NotFound,
    errno.ENOTDIR: NotADirectory,
    errno.EACCES: AccessDenied,
    errno.EPERM: AccessDenied,
    errno.ELOOP: TooManySymlinks,
    errno.ENAMETOOLONG: NameTooLong,
    errno.ENXIO: NoSuchOffset,
    errno.EAGAIN: WouldBlock,
    errno.ENOLCK: TooManyLocks,
}
_LOCAL_FILESYSTEMS: Final = frozenset({"bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "tmpfs", "xfs"})
"""Local file systems: they return a cached inode's attributes without I/O and report every change to inotify."""
_GET_FLAGS: Final = 0x80086601
_CASEFOLD: Final = 0x40000000
_AS_PATH: Final = os.O_PATH | os.O_NOFOLLOW
_LINKS_MAX: Final = 40
"""As in path_resolution(7)."""


@contextmanager
def disk_errors() -> Iterator[None]:
    """Convert an OSError raised in the body to the matching DfsError."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.EXDEV:
            raise AccessDenied("the path leads outside the exported folder") from None
        kind = _ERRORS.get(error.errno or 0)
        raise (kind() if kind is not None else InputOutput(f"disk error on the exporter: {error.strerror}")) from error


class OpenFile:
    """One version of a file, open for reading until `close`."""

    def __init__(self, descriptor: int, attr: Attr) -> None:
        self.file: Final = open(descriptor, "rb", buffering=0)  # noqa: SIM115  closed by `close`
        self.descriptor: Final = descriptor
        self.attr: Final = attr

    def read(self, start: int, end: int) -> bytes:
        """Read a range. Raises Stale if the file has changed since it was opened, even during the read."""
        return self.read_ranges([(start, end)])[0]

    def read_ranges(self, ranges: Sequence[tuple[int, int]]) -> list[bytes]:
        """Read several byte ranges. Raises Stale if the file has changed since it was opened."""
        with disk_errors():
            if len(ranges) > 1:
                for start, end in ranges:  # let the disk fetch them concurrently
                    os.posix_fadvise(self.descriptor, start, end - start, os.POSIX_FADV_WILLNEED)
            found = [os.pread(self.descriptor, end - start, start) for start, end in ranges]
        self.require_unchanged()
        return found

    def read_from_memory(self, ranges: Sequence[tuple[int, int]], quick: QuickReads) -> list[bytes] | None:
        """Read byte ranges from the page cache. Return None if they are not cached or non-blocking reads are
        unsupported.
        """
        found = quick.read(self.descriptor, self.attr.size, ranges)
        self.require_unchanged()
        return found

    def require_unchanged(self) -> None:
        """Raise Stale if the file has changed since it was opened."""
        with disk_errors():
            now = os.fstat(self.descriptor)
        attr = self.attr  # compare the fields that `version_of` uses
        if (now.st_size, now.st_mtime_ns, now.st_ctime_ns) != (attr.size, attr.mtime_ns, attr.ctime_ns):
            raise Stale("the file has changed since it was opened")

    def close(self) -> None:
        self.file.close()


class Folder:
    """An exported folder, open until `close`. Thread-safe. A `user` of None is root."""

    def __init__(self, path: bytes, disk: Disk, executor: Executor, *, notes_owners: bool = False) -> None:
        """Open the folder at `path`. With `notes_owners`, report the owners recorded in extended attributes
        (owners.py).

        Raises OSError if it is not a directory, NotSupported if the system cannot confine paths to it, and
        InvalidArgument if it is inside a DFS mount.
        """
        self._disk = disk
        self._executor = executor
        self.notes_owners: Final = notes_owners
        self._path = path
        self._is_present = True
        self._root: Final = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            self._resolved = _path_of(self._root)
            kind = _kind_of_mount(self._root)
            if kind == FSTYPE:
                raise InvalidArgument(
                    "cannot export a folder inside a DFS mount: it is already shared", os.fsdecode(path)
                )
            self.is_local = kind in _LOCAL_FILESYSTEMS
            """Whether only this machine changes the file system, so that the kernel's caches are authoritative."""
            require_beneath(self._root)
            self.top = os.fstat(self._root)
            """The folder's own stat at the time it was opened."""
            self._device = self.top.st_dev
        except BaseException:
            os.close(self._root)
            raise
        self._listings = Listings(disk, executor)
        self.ino = InodeId(0)
        """The export's inode in the DFS tree, or 0 until the namenode has assigned it."""

    def close(self) -> None:
        os.close(self._root)

    def refresh(self) -> bool:
        """Reopen the folder if its path now leads to another directory. Return whether anything changed.

        That happens when a disk is mounted or the folder is recreated. If the folder is missing, operations fail
        instead of showing an empty directory. They also fail if a symlink has replaced it, since a client may have made
        that.
        """
        was_present = self._is_present
        try:
            now = os.open(self._path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError:
            self._is_present = False
            return was_present
        try:
            if is_another := not os.path.sameopenfile(now, self._root):
                if (leads_to := _path_of(now)) != self._resolved:
                    if was_present:
                        log.error(
                            event("the exported folder was replaced by a symlink", leads_to=os.fsdecode(leads_to))
                        )
                    self._is_present = False
                    return was_present
                os.dup2(now, self._root, inheritable=False)  # atomic for concurrent users
                self._device = os.fstat(now).st_dev
                self.is_local = _kind_of_mount(now) in _LOCAL_FILESYSTEMS
            self._is_present = True
            return is_another or not was_present
        finally:
            os.close(now)

    @contextmanager
    def opened(self, path: bytes, user: User | None, *, follow: bool) -> Iterator[int]:
        """Open an entry of any type with O_PATH, if `user` may search all directories above it."""
        if not self._is_present:
            raise InputOutput("the exported folder is missing on its machine: was it removed or unmounted?")
        try:
            with disk_errors():
                descriptor = open_beneath(self._root, path, os.O_PATH if follow else _AS_PATH)
        except (NotFound, NotADirectory):
            if user is not None:  # do not reveal what is missing in a directory that the user may not search
                self._require_search(path.split(b"/"), user)
            raise
        try:
            if user is not None:
                self._require_ancestors(descriptor, user)
            yield descriptor
        finally:
            os.close(descriptor)

    def _require_ancestors(self, descriptor: int, user: User) -> None:
        """Require search permission on the real ancestors of an open entry, whatever symlinks led to it."""
        with disk_errors():
            root, here = _path_of(self._root), _path_of(descriptor)
        self._require_search(here.removeprefix(root).split(b"/")[1:], user)

    def _require_search(self, names: list[bytes], user: User) -> None:
        """Require search permission on each directory in which one of a path's `names` is looked up."""
        for depth in range(len(names)):
            with disk_errors():
                above = open_beneath(self._root, b"/".join(names[:depth]), os.O_PATH | os.O_DIRECTORY)
                try:
                    require(user, self.attr_of(above), SEARCH)
                finally:
                    os.close(above)

    def followed(self, path: bytes, user: User | None = None) -> bytes:
        """Resolve the symlinks in the last component of `path`. Return `path` itself if it leads nowhere.

        This reads the links instead of opening the target, which could be renamed in the meantime.
        """
        meant = path
        for _ in range(_LINKS_MAX):
            try:
                with self.opened(meant, user, follow=False) as found, disk_errors():
                    if not stat.S_ISLNK(os.fstat(found).st_mode):
                        return meant
                    meant = posixpath.join(posixpath.dirname(meant), os.readlink(b"", dir_fd=found))
            except NotFound:
                return path
        raise TooManySymlinks

    def stat(self, path: bytes, user: User | None = None, *, follow: bool = False) -> Attr:
        with self.opened(path, user, follow=follow) as descriptor, disk_errors():
            return self.attr(descriptor)

    def stat_from_memory(self, path: bytes, *, follow: bool) -> Attr | None:
        """Return an entry's attributes from the kernel's caches, or None if that would block.

        Permissions are those of root. Raises NotFound.
        """
        with self._opened_from_memory(path, follow=follow) as found:
            return None if found is None else found[1]

    def content_from_memory(self, path: bytes, most: int, quick: QuickReads) -> tuple[Attr, bytes | None] | None:
        """Return an entry's attributes and a small file's data from the kernel's caches, or None if that would block.

        Permissions are those of root. Raises NotFound.
        """
        with self._opened_from_memory(path, follow=False) as found:
            if found is None:
                return None
            descriptor, attr = found
            if attr.type is not FileType.FILE or attr.size > most:
                return attr, None
            try:
                file = OpenFile(os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY | os.O_CLOEXEC), attr)
            except OSError:  # the blocking path reports the cause
                return None
            try:
                data = file.read_from_memory([(0, attr.size)], quick)
                return None if data is None else (attr, data[0])
            except Stale:
                return None
            finally:
                file.close()

    @contextmanager
    def _opened_from_memory(self, path: bytes, *, follow: bool) -> Iterator[tuple[int, Attr] | None]:
        """Open an entry with O_PATH without disk I/O, and yield its descriptor and attributes.

        Yield None if the entry is not in the kernel's caches, is a symlink, or changed within the current clock tick.
        """
        if not (self._is_present and self.is_local):
            yield None
            return
        try:
            descriptor = open_beneath(self._root, path, os.O_PATH if follow else _AS_PATH, cached=True)
        except FileNotFoundError:
            raise NotFound from None
        except OSError:
            yield None
            return
        try:
            asked_ns, found = self._disk.time_ns(), os.fstat(descriptor)
            is_known = not stat.S_ISLNK(found.st_mode) and is_settled(found, asked_ns)
            yield (descriptor, self.attr_of(descriptor, found)) if is_known else None
        finally:
            os.close(descriptor)

    def open(self, path: bytes, user: User | None = None) -> OpenFile:
        """Open a regular file, following symlinks. Raises IsADirectory, or InvalidArgument for other types."""
        with self.opened(path, user, follow=True) as found:
            with disk_errors():
                kind = os.fstat(found).st_mode
            if stat.S_ISDIR(kind):
                raise IsADirectory
            if not stat.S_ISREG(kind):  # opening a device or FIFO has side effects
                raise InvalidArgument("cannot read: the path is not a regular file")
            return self._open(found, user)

    def _open(self, found: int, user: User | None) -> OpenFile:
        """Reopen the O_PATH descriptor of a regular file for reading, if `user` may read it."""
        with disk_errors():
            descriptor = os.open(f"/proc/self/fd/{found}", os.O_RDONLY | os.O_CLOEXEC)
        try:
            with disk_errors():
                attr = self.attr_of(descriptor, settled_stat(descriptor, self._disk, self._executor))
            require(user, attr, READ)
            return OpenFile(descriptor, attr)
        except BaseException:
            os.close(descriptor)
            raise

    def content(self, path: bytes, most: int, user: User | None = None) -> tuple[Attr, bytes | None]:
        """Return an entry's attributes, and its data if it is a regular file of at most `most` bytes.

        A final symlink is not followed.
        """
        with self.opened(path, user, follow=False) as found:
            with disk_errors():
                about = os.fstat(found)
                if not stat.S_ISREG(about.st_mode) or about.st_size > most:
                    return self.attr(found), None
            file = self._open(found, user)
            try:
                return file.attr, file.read(0, file.attr.size) if file.attr.size <= most else None
            except Stale:  # it is being written
                return file.attr, None
            finally:
                file.close()

    def open_version(self, path: bytes, version: int, user: User | None = None) -> OpenFile:
        """Open a file, raising Stale unless it still has `version`."""
        file = self.open(path, user)
        if file.attr.version != version:
            file.close()
            raise Stale("the file has changed since it was opened")
        return file

    def seek(self, path: bytes, version: int, start: int, user: User | None = None, *, hole: bool) -> int:
        """Return the offset of the next hole or data from `start`. Raises NoSuchOffset or Stale."""
        file = self.open_version(path, version, user)
        try:
            with disk_errors():
                found = os.lseek(file.descriptor, start, os.SEEK_HOLE if hole else os.SEEK_DATA)
            file.require_unchanged()
            return found
        finally:
            file.close()

    @contextmanager
    def listed(self, path: bytes, user: User | None = None) -> Iterator[int]:
        """Open a directory for listing, if `user` may list it."""
        with self.opened(path, user, follow=True) as found, disk_errors():
            if user is not None:
                require(user, self.attr_of(found), LIST)
            # Not through /proc, so that the kernel checks the exporter's own permissions.
            directory = os.open(".", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=found)
            try:
                yield directory
            finally:
                os.close(directory)

    def entries(self, path: bytes, after: bytes, limit: int, user: User | None = None) -> tuple[list[Entry], bool]:
        """Return up to `limit` sorted entries following the name `after`, and whether there are more."""
        with self.listed(path, user) as directory:
            return self.entries_in(directory, after, limit)

    def entries_in(self, directory: int, after: bytes, limit: int) -> tuple[list[Entry], bool]:
        """Return up to `limit` sorted entries after the name `after`, and whether there are more.

        `directory` is a descriptor from `listed`.
        """
        more, entries = True, list[Entry]()
        while more and not entries:
            names, more = self._listings.names(directory, after, limit)
            for name in names:
                with suppress(FileNotFoundError):  # removed meanwhile
                    entries.append(Entry(name, self.attr_at(directory, name)))
            after = names[-1] if names else after
        return entries, more

    def xattrs(self, path: bytes, user: User | None = None, *, follow: bool = False) -> dict[bytes, bytes]:
        """Return an entry's `user.` extended attributes, except the exporter's own. Symlinks have none."""
        with self.opened(path, user, follow=follow) as found, disk_errors():
            attr = self.attr_of(found)
            if stat.S_ISLNK(os.fstat(found).st_mode):
                return {}
            require(user, attr, READ)
            at = f"/proc/self/fd/{found}"
            values = {}
            for name in os.listxattr(at):
                with suppress(OSError):  # removed meanwhile, or not readable by the exporter
                    if name.startswith("user.") and not name.startswith(PREFIX):
                        values[os.fsencode(name)] = os.getxattr(at, name)
            return values

    def space(self) -> Space:
        with disk_errors():
            found = self._disk.space(f"/proc/self/fd/{self._root}")
        size = found.f_frsize
        return Space(found.f_blocks * size, found.f_bfree * size, found.f_bavail * size, found.f_files, found.f_ffree)

    def attr(self, descriptor: int) -> Attr:
        found = settled_stat(descriptor, self._disk, self._executor)
        if stat.S_ISLNK(found.st_mode):
            return self._owned(found, descriptor, target=os.fsencode(os.readlink("", dir_fd=descriptor)))
        return self.attr_of(descriptor, found)

    def attr_at(self, directory: int, name: bytes) -> Attr:
        """Return the attributes of a directory entry, not following a symlink. Raises FileNotFoundError."""
        found = os.stat(name, dir_fd=directory, follow_symlinks=False)
        if not stat.S_ISLNK(found.st_mode):
            return self._owned(found, directory, name)
        try:
            return self._owned(found, directory, name, os.readlink(name, dir_fd=directory))
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            # It is no longer a symlink.
            return self._owned(os.stat(name, dir_fd=directory, follow_symlinks=False), directory, name)

    def attr_of(self, descriptor: int, found: os.stat_result | None = None) -> Attr:
        """Return an open file's attributes, without a symlink target.

        This does not wait for the clock to pass the file's ctime, so the version may miss a change in the same tick.

        `found` is its fstat(2) result, if known. Raises OSError.
        """
        return self._owned(found or os.fstat(descriptor), descriptor)

    def _owned(self, found: os.stat_result, descriptor: int, name: bytes = b"", target: bytes = b"") -> Attr:
        """Return the attributes of `descriptor`, or of the entry `name` in it, with any recorded owner applied."""
        attr = attr_of(found, self.ino, self._device, target)
        if not self.notes_owners or found.st_uid != os.geteuid():
            return attr
        at = f"/proc/self/fd/{descriptor}"
        if attr.type not in NOTED:
            owner = noted_owner(at if name else str(Path(at).readlink().parent))
        else:
            owner = noted_owner(f"{at}/{os.fsdecode(name)}", follow=False) if name else noted_owner(at)
        return attr if owner is None else replace(attr, uid=owner.uid, gid=owner.gid)


def ignores_case(directory: int) -> bool:
    """Return whether a directory is case-insensitive; see ioctl_iflags(2)."""
    flags = array("l", [0])
    try:
        fcntl.ioctl(directory, _GET_FLAGS, flags)
    except OSError:  # a file system without flags
        return False
    return bool(flags[0] & _CASEFOLD)


def _path_of(descriptor: int) -> bytes:
    """Return a descriptor's current path, with symlinks resolved."""
    return os.fsencode(Path(f"/proc/self/fd/{descriptor}").readlink())


def _kind_of_mount(descriptor: int) -> str:
    """Return the type of the file system that holds a descriptor, from /proc/self/mountinfo."""
    wanted = str(mount_id(descriptor))
    lines = Path("/proc/self/mountinfo").read_bytes().decode("utf-8", "replace").split("\n")
    found = (line.partition(" - ")[2].split(" ")[0] for line in lines if line.split(" ")[0] == wanted)
    return next(found, "")
