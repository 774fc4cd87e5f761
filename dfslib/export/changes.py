"""Apply clients' changes to a writable export. Everything here blocks on disk I/O.

Entries are changed through an open descriptor of their directory, so moving the directory concurrently cannot redirect
the change. Directory changes are synced before they are acknowledged.
"""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import (
    AccessDenied,
    DfsError,
    Exists,
    FileTooLarge,
    InputOutput,
    InvalidArgument,
    IsADirectory,
    NotADirectory,
    NotPermitted,
    Stale,
)
from dfslib.export.attributes import version_of
from dfslib.export.folder import Folder, disk_errors
from dfslib.export.listings import names_in
from dfslib.export.owners import NOTED, PREFIX, Owner, note_owner
from dfslib.export.syncs import FolderSyncs
from dfslib.model import FILE_SIZE_MAX, Attr, FileType, User
from dfslib.runtime.beneath import open_beneath, rename_unless_taken
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.security.modes import READ, SEARCH, WRITE, may, require
from dfslib.wire import exports as wire

_STICKY: Final = 0o1000
_MODE_BITS: Final = 0o1777
"""Excludes setuid and setgid: with a root exporter they would give clients root on this machine."""
_CREATE_ATTEMPTS: Final = 100
"""Attempts to create a name that exists but is gone again at the next lookup."""
_ITSELF: Final = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC


class _Level(NamedTuple):
    """A directory being removed: its name, its (device, inode), and its remaining subdirectories."""

    name: bytes
    number: tuple[int, int]
    below: list[bytes]


class Changes:
    """Applies changes to one exported folder. Thread-safe."""

    def __init__(self, folder: Folder, disk: Disk, executor: Executor, verifier_file: Path | None = None) -> None:
        self.folder: Final = folder
        self._disk = disk
        self.syncs: Final = FolderSyncs(disk, executor, verifier_file)
        self._modes = executor.lock()
        """Held while a mode or owner is set, and while a mode is temporarily widened."""

    def run(self, operation: wire.Change, user: User | None) -> wire.Found | wire.Done:
        """Apply a change with the permissions of `user` (None is root). Raises DfsError."""
        before = 0 if isinstance(operation, wire.Create | wire.Remove | wire.Sync) else self._version(operation.path)
        match operation:
            case wire.Create():
                return wire.Found(self._create(operation, user))
            case wire.Link():
                return wire.Found(self._link(operation, user), before)
            case wire.Rename():
                return wire.Found(self._rename(operation, user), before)
            case wire.Remove():
                self._remove(operation, user)
                return wire.Done()
            case wire.SetAttr():
                return wire.Found(self._set_attr(operation, user), before)
            case wire.Write():
                verifier = self.syncs.verifier
                return wire.Found(self._write(operation, user), before, verifier)
            case wire.SetXattr():
                return wire.Found(self._set_xattr(operation, user), before)
            case wire.Sync():
                self._sync(operation, user)
                return wire.Done(self.syncs.verifier)

    def _version(self, path: bytes) -> int:
        """Return the version of `path`, or 0 on error; the change itself then reports the cause."""
        with suppress(DfsError), self.folder.opened(path, None, follow=False) as found, disk_errors():
            return version_of(os.fstat(found))
        return 0

    # ------------------------------------------------------------------------------------------------------- names

    @contextmanager
    def place(self, path: bytes, user: User | None, within: int = 0) -> Iterator[tuple[int, bytes]]:
        """Open the parent directory of `path` for modification, and yield its descriptor and the entry's name.

        The directory is synced when the `with` block ends.

        Raises Stale if `within` is nonzero and is not the directory's inode number.
        """
        above, _, name = path.rstrip(b"/").rpartition(b"/")
        if name in (b"", b".", b".."):
            raise InvalidArgument("the path must end in a name other than '.' or '..'")
        with self.folder.opened(above, user, follow=True) as directory:
            with disk_errors():
                attr = self.folder.attr_of(directory)
            _require_inode(attr, within)
            if not attr.is_dir:
                raise NotADirectory
            require(user, attr, WRITE | SEARCH)
            yield directory, name
            with disk_errors():
                self._disk.sync_directory(f"/proc/self/fd/{directory}")

    def _create(self, operation: wire.Create, user: User | None) -> Attr:
        with self.place(operation.path, user, operation.within) as (directory, name), disk_errors():
            made = self._make_or_find(directory, name, operation)
            if isinstance(made, Attr):
                return made
            try:
                self.finish(directory, made, operation.mode, (operation.uid, operation.gid), user)
                if operation.kind is FileType.SYMLINK:
                    return self.folder.attr_at(directory, name)
                return self.folder.attr_of(made)  # its name may already be removed or reused
            finally:
                os.close(made)

    def _make_or_find(self, directory: int, name: bytes, operation: wire.Create) -> int | Attr:
        """Create the entry and return a descriptor, or the attributes of an existing file if that is acceptable.

        Raises Exists, Stale or OSError.
        """
        for _ in range(_CREATE_ATTEMPTS):
            with suppress(FileExistsError):
                return _make(directory, name, operation)
            if operation.exclusive or operation.kind is not FileType.FILE:
                raise Exists
            with suppress(FileNotFoundError):
                found = self.folder.attr_at(directory, name)
                if found.type is not FileType.FILE:
                    raise Exists
                return found
        raise Stale

    def finish(self, directory: int | None, made: int, mode: int, owner: tuple[int, int], user: User | None) -> None:
        """Set the owner and mode of a new entry. A non-root exporter records the owner in an xattr (owners.py).

        If `directory` has the setgid bit, its group is inherited. Raises Stale if the entry was replaced.
        """
        uid, gid = owner if user is None else (user.uid, user.gid)
        with disk_errors():
            found = os.fstat(made)
            if found.st_uid != os.geteuid():
                raise Stale
            if directory is not None and (above := self.folder.attr_of(directory)).mode & stat.S_ISGID:
                gid = above.gid
            is_others = uid not in (0, found.st_uid)  # 0 is also what a client sends to name no owner
            if os.geteuid() == 0:
                os.chown(_at(made), uid, gid)
            elif self.folder.notes_owners and is_others and self.folder.attr_of(made, found).type in NOTED:
                note_owner(str(_at(made)), Owner(uid, gid))
            if stat.S_ISDIR(found.st_mode):
                _at(made).chmod(mode & _MODE_BITS | found.st_mode & stat.S_ISGID)
            elif not stat.S_ISLNK(found.st_mode):
                _at(made).chmod(mode & _MODE_BITS)

    def _link(self, operation: wire.Link, user: User | None) -> Attr:
        with (
            self.place(operation.path, user) as (source, name),
            self.place(operation.to, user, operation.to_within) as (target, new),
            disk_errors(),
        ):
            there = self.folder.attr_at(source, name)
            _require_inode(there, operation.meant)
            if user is not None and user.uid != there.uid and not may(user, there, READ | WRITE):
                # The same rule as fs.protected_hardlinks.
                raise NotPermitted("a hard link requires owning the file, or permission to read and write it")
            try:
                os.link(name, new, src_dir_fd=source, dst_dir_fd=target, follow_symlinks=False)
            except FileExistsError:
                raise Exists from None
            return self.folder.attr_at(target, new)

    def _rename(self, operation: wire.Rename, user: User | None) -> Attr:
        with (
            self.place(operation.path, user, operation.within) as (source, name),
            self.place(operation.to, user, operation.to_within) as (target, new),
            disk_errors(),
        ):
            self._check_sticky(source, name, user)
            with suppress(FileNotFoundError):
                self._check_sticky(target, new, user)
            if operation.noreplace:
                rename_unless_taken(source, name, target, new)
            else:
                os.rename(name, new, src_dir_fd=source, dst_dir_fd=target)
            return self.folder.attr_at(target, new)

    def _check_sticky(self, directory: int, name: bytes, user: User | None) -> None:
        """Enforce the sticky bit: only an owner may remove the entry. Raises NotPermitted or FileNotFoundError."""
        if user is None:
            return
        above, there = self.folder.attr_of(directory), self.folder.attr_at(directory, name)
        if above.mode & _STICKY and user.uid not in (above.uid, there.uid):
            raise NotPermitted("the directory is sticky: only its owner or the entry's owner can remove this entry")

    def _remove(self, operation: wire.Remove, user: User | None) -> None:
        with self.place(operation.path, user, operation.within) as (directory, name), disk_errors():
            self._check_sticky(directory, name, user)
            is_directory = self.folder.attr_at(directory, name).is_dir
            if operation.what is wire.Removal.TREE and is_directory:
                self._remove_tree(directory, name, user)
            elif operation.what is wire.Removal.DIRECTORY or (is_directory and operation.what is not wire.Removal.FILE):
                os.rmdir(name, dir_fd=directory)
            elif is_directory:
                raise IsADirectory
            else:
                found = os.stat(name, dir_fd=directory, follow_symlinks=False)
                os.unlink(name, dir_fd=directory)
                self.syncs.removed(found)

    def _remove_tree(self, above: int, name: bytes, user: User | None) -> None:
        """Remove a directory tree of any depth, without following symlinks or entering mount points.

        Only one directory is open at a time; the walk goes back up through `..`.
        """
        directory, level = self._unlink_files(above, name, user)
        stack = [level]
        try:
            while stack[-1].below or len(stack) > 1:
                if stack[-1].below:
                    following, level = self._unlink_files(directory, stack[-1].below.pop(), user)
                    stack.append(level)
                else:
                    done = stack.pop()
                    following = _remove_and_ascend(directory, done.name, stack[-1].number)
                os.close(directory)
                directory = following
        finally:
            os.close(directory)
        os.rmdir(name, dir_fd=above)

    def _unlink_files(self, above: int, name: bytes, user: User | None) -> tuple[int, _Level]:
        """Open a directory, unlink everything in it except subdirectories, and return its descriptor and level."""
        directory = open_beneath(above, name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            here, below = os.fstat(directory), []
            require(user, self.folder.attr_of(directory, here), WRITE | SEARCH)
            for entry in names_in(directory):
                self._check_sticky(directory, entry, user)
                if self.folder.attr_at(directory, entry).is_dir:
                    below.append(entry)
                else:
                    os.unlink(entry, dir_fd=directory)
            return directory, _Level(name, _number(here), below)
        except BaseException:
            os.close(directory)
            raise

    # ------------------------------------------------------------------------------------- attributes and content

    @contextmanager
    def _writable(self, path: bytes, user: User | None, ino: int = 0, *, is_open: bool = False) -> Iterator[int]:
        """Open a regular file for writing. Raises Stale if `ino` is nonzero and is not its inode number.

        `is_open` means that the client already has it open for writing, so the mode is not checked for its owner.
        """
        with self.folder.opened(path, user, follow=True) as found:
            with disk_errors():
                attr = self.folder.attr_of(found)
            if attr.is_dir:
                raise IsADirectory
            if attr.type is not FileType.FILE:
                raise InvalidArgument("cannot write: the path is not a regular file")
            _require_inode(attr, ino)
            is_owners = is_open and (user is None or user.uid == attr.uid)
            if not is_owners:
                require(user, attr, WRITE)
            with disk_errors():
                file = self._open_as_owner(found) if is_owners else os.open(_at(found), os.O_RDWR)
        try:
            yield file
        finally:
            os.close(file)

    def _open_as_owner(self, found: int) -> int:
        """Reopen the O_PATH descriptor `found` for writing, even if the file is read-only. Raises OSError.

        An exporter that is not root has to add write permission to the file's mode for a moment.
        """
        with suppress(PermissionError):
            return os.open(_at(found), os.O_RDWR)
        with self._modes, _widened(found):
            return os.open(_at(found), os.O_RDWR)

    def _sync(self, operation: wire.Sync, user: User | None) -> None:
        """Fsync a file that the user may read or write."""
        with suppress(AccessDenied), self.folder.opened(operation.path, user, follow=True) as found, disk_errors():
            attr = self.folder.attr_of(found)
            _require_inode(attr, operation.meant)
            if attr.type is FileType.FILE and may(user, attr, READ):
                with _at(found).open("rb", buffering=0) as readable:
                    self.syncs.sync(readable.fileno())
                return
        with self._writable(operation.path, user, operation.meant, is_open=True) as file, disk_errors():
            self.syncs.sync(file)

    def open_to_lock(self, path: bytes, ino: int, user: User | None, *, is_open: bool = False) -> int:
        """Open a file for locking, for writing if permitted, since a read lock may later be upgraded.

        Raises Stale if `path` is no longer inode `ino`. `is_open` means that the client has it open for writing.
        """
        try:
            with self._writable(path, user, ino, is_open=is_open) as file:
                return os.dup(file)
        except (AccessDenied, InputOutput):  # no write permission, or a running executable
            found = self.folder.open(path, user)
        try:
            if found.attr.ino != ino:
                raise Stale
            return os.dup(found.descriptor)
        finally:
            found.close()

    def drop_privileges(self, file: int) -> None:
        """Clear setuid and setgid before a client changes a file's content. Raises OSError.

        The kernel does this itself unless the exporter runs as root.
        """
        found = os.fstat(file)
        if found.st_mode & (stat.S_ISUID | stat.S_ISGID) and os.geteuid() == 0:
            os.fchmod(file, self.folder.attr_of(file, found).unprivileged_mode)

    def _write(self, operation: wire.Write, user: User | None) -> Attr:
        with self._writable(operation.path, user, operation.ino, is_open=True) as file, disk_errors():
            data, at = memoryview(operation.data), operation.start
            require_size((os.fstat(file).st_size if at is None else at) + len(data))
            self.drop_privileges(file)
            if at is None:  # let the kernel find the end, since local programs may append too
                fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)
            with self.syncs.writing(file):
                while data:
                    count = os.write(file, data) if at is None else os.pwrite(file, data, at)
                    data, at = data[count:], None if at is None else at + count
            return self.folder.attr_of(file)

    def _set_attr(self, operation: wire.SetAttr, user: User | None) -> Attr:
        with self.folder.opened(operation.path, user, follow=operation.follow) as found, disk_errors():
            now = os.fstat(found)
            attr = self.folder.attr_of(found, now)
            _require_inode(attr, operation.meant)
            self._require_change(attr, operation, user)
            if stat.S_ISLNK(now.st_mode) and (operation.size is not None or operation.mode is not None):
                raise InvalidArgument("cannot set the size or mode of a symbolic link")
            if operation.opens:
                with self._writable(operation.path, user):
                    pass
            if operation.size is not None:
                with self._writable(
                    operation.path, user, operation.ino or operation.meant, is_open=bool(operation.ino)
                ) as file:
                    require_size(operation.size)
                    self.drop_privileges(file)
                    os.truncate(file, operation.size)
                    self.syncs.sync(file)
                now = os.fstat(found)
            if operation.uid is not None or operation.gid is not None:
                self._chown(found, operation.uid, operation.gid)
            if operation.mode is not None:
                with self._modes:
                    _at(found).chmod(operation.mode & _settable_bits(self.folder.attr_of(found), user))
            if operation.atime_ns is not None or operation.mtime_ns is not None:
                atime_ns = now.st_atime_ns if operation.atime_ns is None else operation.atime_ns
                mtime_ns = now.st_mtime_ns if operation.mtime_ns is None else operation.mtime_ns
                os.utime(_at(found), ns=(atime_ns, mtime_ns))
            return self.folder.attr(found)

    def _chown(self, found: int, uid: int | None, gid: int | None) -> None:
        """Change the owner like chown(2); None leaves an ID unchanged. Raises OSError."""
        with self._modes:
            on_disk = os.fstat(found)
            attr = self.folder.attr_of(found, on_disk)
            wanted = Owner(attr.uid if uid is None else uid, attr.gid if gid is None else gid)
            if (attr.uid, attr.gid) == (on_disk.st_uid, on_disk.st_gid):
                os.chown(_at(found), -1 if uid is None else uid, -1 if gid is None else gid)
            elif wanted != (attr.uid, attr.gid):
                with _widened(found):  # setting an xattr needs write permission
                    note_owner(str(_at(found)), wanted)

    @staticmethod
    def _require_change(attr: Attr, operation: wire.SetAttr, user: User | None) -> None:
        if user is None:
            return
        if user.uid == attr.uid:
            if operation.uid not in (None, user.uid) or operation.gid not in (None, *user.all_groups):
                raise NotPermitted("only root can change the owner, or set a group that the owner is not in")
            return
        if any(one is not None for one in (operation.mode, operation.uid, operation.gid, operation.atime_ns)):
            raise NotPermitted("only the file's owner can change its attributes")
        if operation.mtime_ns is not None and not may(user, attr, WRITE):
            raise NotPermitted("setting a file's times requires owning it or permission to write it")

    def _set_xattr(self, operation: wire.SetXattr, user: User | None) -> Attr:
        if not operation.name.startswith(b"user."):
            raise InvalidArgument(
                "exported files support only `user.` extended attributes and cannot be made immutable"
            )
        if operation.name.startswith(PREFIX.encode()):
            raise NotPermitted("this extended attribute is reserved for the exporter")
        with self.folder.opened(operation.path, user, follow=True) as found, disk_errors():
            attr = self.folder.attr_of(found)
            _require_inode(attr, operation.meant)
            require(user, attr, WRITE)
            if operation.value is None:
                os.removexattr(_at(found), operation.name)
            else:
                flags = os.XATTR_CREATE * operation.create | os.XATTR_REPLACE * operation.replace
                os.setxattr(_at(found), operation.name, operation.value, flags)
            return self.folder.attr(found)


def require_size(size_bytes: int) -> None:
    """Raise FileTooLarge above the DFS file size limit, which the local file system may exceed."""
    if size_bytes > FILE_SIZE_MAX:
        raise FileTooLarge


def _require_inode(attr: Attr, ino: int) -> None:
    """Raise Stale unless the path resolved to the inode that the client expects; 0 accepts any."""
    if ino not in (0, attr.ino):
        raise Stale


def _settable_bits(attr: Attr, user: User | None) -> int:
    """Return the mode bits that `user` may set. Group members may set setgid on a directory, where it is harmless."""
    is_member = user is None or attr.gid in user.all_groups
    return _MODE_BITS | stat.S_ISGID if attr.is_dir and is_member else _MODE_BITS


def _remove_and_ascend(directory: int, name: bytes, number: tuple[int, int]) -> int:
    """Remove the empty `directory` and return a descriptor of its parent.

    Raises Stale if the parent's (device, inode) is not `number`, which means that the directory was moved.
    """
    above = os.open(b"..", _ITSELF | os.O_DIRECTORY, dir_fd=directory)
    try:
        if _number(os.fstat(above)) != number:
            raise Stale
        os.rmdir(name, dir_fd=above)
        return above
    except BaseException:
        os.close(above)
        raise


def _number(found: os.stat_result) -> tuple[int, int]:
    return found.st_dev, found.st_ino


@contextmanager
def _widened(found: int) -> Iterator[None]:
    """Temporarily give the owner read and write permission. The caller holds `_modes`. Raises OSError."""
    mode = stat.S_IMODE(os.fstat(found).st_mode)
    _at(found).chmod(mode | stat.S_IRUSR | stat.S_IWUSR)
    try:
        yield
    finally:
        _at(found).chmod(mode)


def _at(descriptor: int) -> Path:
    """Return a path to an O_PATH descriptor's file. For a symlink it refers to the link itself."""
    return Path(f"/proc/self/fd/{descriptor}")


def _make(directory: int, name: bytes, operation: wire.Create) -> int:
    """Create an entry that only the exporter can access, and return a descriptor. Raises FileExistsError."""
    match operation.kind:
        case FileType.FILE:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            return os.open(name, flags, 0o600, dir_fd=directory)
        case FileType.DIRECTORY:
            os.mkdir(name, 0o700, dir_fd=directory)
        case FileType.SYMLINK:
            os.symlink(operation.target, name, dir_fd=directory)
        case FileType.FIFO:
            os.mkfifo(name, 0o600, dir_fd=directory)
        case _:
            raise InvalidArgument("cannot create devices or sockets in an export")
    return open_beneath(directory, name, _ITSELF)
