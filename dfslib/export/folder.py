"""A folder of this machine's disk, as far as others may read it. All of it waits for the disk.

Whatever is opened is opened beneath the folder's own descriptor: no path, link or race leads out of it. Nothing is
written.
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
from dfslib.mount.mounted import FSTYPE, mount_id
from dfslib.runtime.beneath import open_beneath, require_beneath
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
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
_WITH_MEMORY: Final = frozenset({"bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "tmpfs", "xfs"})
"""File systems that ask nobody for the attributes of an inode that is in memory, and tell of each change."""
_GET_FLAGS: Final = 0x80086601
_CASEFOLD: Final = 0x40000000
_AS_PATH: Final = os.O_PATH | os.O_NOFOLLOW
_LINKS_MAX: Final = 40
"""As in path_resolution(7)."""


@contextmanager
def disk_errors() -> Iterator[None]:
    """An OSError of the body as one of ours."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.EXDEV:
            raise AccessDenied("this leads out of the folder that is exported") from None
        kind = _ERRORS.get(error.errno or 0)
        raise (kind() if kind is not None else InputOutput(f"the exporter's disk: {error.strerror}")) from error


class OpenFile:
    """A file of one version, open for reading until `close`."""

    def __init__(self, descriptor: int, attr: Attr) -> None:
        self.file: Final = open(descriptor, "rb", buffering=0)  # noqa: SIM115  closed by `close`
        self.descriptor: Final = descriptor
        self.attr: Final = attr

    def read(self, start: int, end: int) -> bytes:
        """Raises Stale where the file has changed since it was opened, also while it was read."""
        return self.read_ranges([(start, end)])[0]

    def read_ranges(self, ranges: Sequence[tuple[int, int]]) -> list[bytes]:
        """As `read`, each."""
        with disk_errors():
            if len(ranges) > 1:
                for start, end in ranges:  # the disk looks for all of them at once
                    os.posix_fadvise(self.descriptor, start, end - start, os.POSIX_FADV_WILLNEED)
            found = [os.pread(self.descriptor, end - start, start) for start, end in ranges]
        self.require_unchanged()
        return found

    def read_from_memory(self, ranges: Sequence[tuple[int, int]], quick: QuickReads) -> list[bytes] | None:
        """As `read_ranges`; None where it would have to wait for the disk, or the file system cannot tell."""
        found = quick.read(self.descriptor, self.attr.size, ranges)
        self.require_unchanged()
        return found

    def require_unchanged(self) -> None:
        """Raises Stale."""
        with disk_errors():
            now = os.fstat(self.descriptor)
        attr = self.attr  # of which the version is made, as `version_of` has it
        if (now.st_size, now.st_mtime_ns, now.st_ctime_ns) != (attr.size, attr.mtime_ns, attr.ctime_ns):
            raise Stale("the file has changed since it was opened")

    def close(self) -> None:
        self.file.close()


class Folder:
    """For any thread. `close` gives its descriptor back."""

    def __init__(self, path: bytes, disk: Disk, executor: Executor, *, notes_owners: bool = False) -> None:
        """`notes_owners`: see owners.py. Raises OSError where it is no directory, NotSupported where the system cannot
        keep others within it, and InvalidArgument in a mount of the tree."""
        self._disk = disk
        self._executor = executor
        self.notes_owners: Final = notes_owners
        self._path = path
        self._is_there = True
        self._root: Final = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            self._resolved = _path_of(self._root)
            kind = _kind_of_mount(self._root)
            if kind == FSTYPE:
                raise InvalidArgument("this lies in a mount of DFS: all have it already", os.fsdecode(path))
            self.is_local = kind in _WITH_MEMORY
            """Nobody but this machine changes it, and the kernel has what it knows of it in memory."""
            require_beneath(self._root)
            self.top = os.fstat(self._root)
            """Of the folder itself, when it was opened."""
            self._device = self.top.st_dev
        except BaseException:
            os.close(self._root)
            raise
        self._listings = Listings(disk, executor)
        self.ino = InodeId(0)
        """Its own in the tree, as the namenode has told; 0 before that."""

    def close(self) -> None:
        os.close(self._root)

    def look_again(self) -> bool:
        """Its path may lead to another directory by now: a disk was mounted, or it was made anew. Without any, there is
        nothing to be read, and not an empty directory; nor behind a new link, which others may have made. Whether
        something has changed."""
        was_there = self._is_there
        try:
            now = os.open(self._path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError:
            self._is_there = False
            return was_there
        try:
            if is_another := not os.path.sameopenfile(now, self._root):
                if (leads_to := _path_of(now)) != self._resolved:
                    if was_there:
                        log.error(event("a link has taken the place of the folder", leads_to=os.fsdecode(leads_to)))
                    self._is_there = False
                    return was_there
                os.dup2(now, self._root, inheritable=False)  # whoever is at work there has the one or the other
                self._device = os.fstat(now).st_dev
                self.is_local = _kind_of_mount(now) in _WITH_MEMORY
            self._is_there = True
            return is_another or not was_there
        finally:
            os.close(now)

    @contextmanager
    def opened(self, path: bytes, user: User | None, *, follow: bool) -> Iterator[int]:
        """What is there, whatever it is (O_PATH), if `user` may come to it."""
        if not self._is_there:
            raise InputOutput("the folder that is exported is not there")
        try:
            with disk_errors():
                descriptor = open_beneath(self._root, path, os.O_PATH if follow else _AS_PATH)
        except (NotFound, NotADirectory):
            if user is not None:  # he is not told what is missing where he may not look
                self._require_search(path.split(b"/"), user)
            raise
        try:
            if user is not None:
                self._require_way(descriptor, user)
            yield descriptor
        finally:
            os.close(descriptor)

    def _require_way(self, descriptor: int, user: User) -> None:
        """That he may search all directories above it: those in which it lies, whatever links led there."""
        with disk_errors():
            root, here = _path_of(self._root), _path_of(descriptor)
        self._require_search(here.removeprefix(root).split(b"/")[1:], user)

    def _require_search(self, names: list[bytes], user: User) -> None:
        """That he may search each directory in which one of the names of a path is looked up."""
        for depth in range(len(names)):
            with disk_errors():
                above = open_beneath(self._root, b"/".join(names[:depth]), os.O_PATH | os.O_DIRECTORY)
                try:
                    require(user, self.attr_of(above), SEARCH)
                finally:
                    os.close(above)

    def followed(self, path: bytes, user: User | None = None) -> bytes:
        """The path that is meant where this one names a link that leads to something; else it itself. It goes by the
        links: the file may have another name by the time that it is open."""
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
        """As `stat`, for root; None where it would have to wait. Raises NotFound."""
        with self._opened_from_memory(path, follow=follow) as found:
            return None if found is None else found[1]

    def content_from_memory(self, path: bytes, most: int, quick: QuickReads) -> tuple[Attr, bytes | None] | None:
        """As `content`, for root; None where it would have to wait. Raises NotFound."""
        with self._opened_from_memory(path, follow=False) as found:
            if found is None:
                return None
            descriptor, attr = found
            if attr.type is not FileType.FILE or attr.size > most:
                return attr, None
            try:
                file = OpenFile(os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY | os.O_CLOEXEC), attr)
            except OSError:  # others find out why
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
        """What is there (O_PATH), unless that is a symbolic link, or may be changing."""
        if not (self._is_there and self.is_local):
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
        """A regular file, through links. Raises IsADirectory, InvalidArgument for what is neither."""
        with self.opened(path, user, follow=True) as found:
            with disk_errors():
                kind = os.fstat(found).st_mode
            if stat.S_ISDIR(kind):
                raise IsADirectory
            if not stat.S_ISREG(kind):  # to open a device, or a FIFO, does something
                raise InvalidArgument("not a regular file")
            return self._open(found, user)

    def _open(self, found: int, user: User | None) -> OpenFile:
        """`found`: a regular file (O_PATH)."""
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
        """What is there, no link followed; with its bytes where it is a regular file of up to `most`."""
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
        """Raises Stale where it has another version now."""
        file = self.open(path, user)
        if file.attr.version != version:
            file.close()
            raise Stale("the file has changed since it was opened")
        return file

    def seek(self, path: bytes, version: int, start: int, user: User | None = None, *, hole: bool) -> int:
        """Raises NoSuchOffset, Stale."""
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
        """A directory that he may list, open for that."""
        with self.opened(path, user, follow=True) as found, disk_errors():
            if user is not None:
                require(user, self.attr_of(found), LIST)
            # Not by /proc: the kernel asks here whether who exports may read it.
            directory = os.open(".", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=found)
            try:
                yield directory
            finally:
                os.close(directory)

    def entries(self, path: bytes, after: bytes, limit: int, user: User | None = None) -> tuple[list[Entry], bool]:
        """Up to `limit` entries behind the name `after`, sorted, and whether there are more."""
        with self.listed(path, user) as directory:
            return self.entries_in(directory, after, limit)

    def entries_in(self, directory: int, after: bytes, limit: int) -> tuple[list[Entry], bool]:
        """As `entries`, of what `listed` gave."""
        more, entries = True, list[Entry]()
        while more and not entries:
            names, more = self._listings.names(directory, after, limit)
            for name in names:
                with suppress(FileNotFoundError):  # removed meanwhile
                    entries.append(Entry(name, self.attr_at(directory, name)))
            after = names[-1] if names else after
        return entries, more

    def xattrs(self, path: bytes, user: User | None = None, *, follow: bool = False) -> dict[bytes, bytes]:
        """Those that programs set. Symbolic links have none."""
        with self.opened(path, user, follow=follow) as found, disk_errors():
            attr = self.attr_of(found)
            if stat.S_ISLNK(os.fstat(found).st_mode):
                return {}
            require(user, attr, READ)
            at = f"/proc/self/fd/{found}"
            values = {}
            for name in os.listxattr(at):
                with suppress(OSError):  # removed meanwhile, or for others than who exports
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
        """Of an entry itself. Raises FileNotFoundError."""
        found = os.stat(name, dir_fd=directory, follow_symlinks=False)
        if not stat.S_ISLNK(found.st_mode):
            return self._owned(found, directory, name)
        try:
            return self._owned(found, directory, name, os.readlink(name, dir_fd=directory))
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            # It is no link any more.
            return self._owned(os.stat(name, dir_fd=directory, follow_symlinks=False), directory, name)

    def attr_of(self, descriptor: int, found: os.stat_result | None = None) -> Attr:
        """At once, and without a link's target. `found`: what fstat(2) has said of it. Raises OSError."""
        return self._owned(found or os.fstat(descriptor), descriptor)

    def _owned(self, found: os.stat_result, descriptor: int, name: bytes = b"", target: bytes = b"") -> Attr:
        """Of what is open, or has this name in it."""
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
    """Whether one name leads to what has another one there: ioctl_iflags(2)."""
    flags = array("l", [0])
    try:
        fcntl.ioctl(directory, _GET_FLAGS, flags)
    except OSError:  # a file system without flags
        return False
    return bool(flags[0] & _CASEFOLD)


def _path_of(descriptor: int) -> bytes:
    """Where it lies now, without links."""
    return os.fsencode(Path(f"/proc/self/fd/{descriptor}").readlink())


def _kind_of_mount(descriptor: int) -> str:
    """The type of the file system on which something lies: proc(5), mountinfo."""
    wanted = str(mount_id(descriptor))
    lines = Path("/proc/self/mountinfo").read_bytes().decode("utf-8", "replace").split("\n")
    found = (line.partition(" - ")[2].split(" ")[0] for line in lines if line.split(" ")[0] == wanted)
    return next(found, "")
