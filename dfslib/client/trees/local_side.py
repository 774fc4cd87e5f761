"""The source or destination tree of a copy, on a local disk."""
# Names are any bytes and are kept exactly as given; Path rewrites them.
# ruff: noqa: PTH101, PTH104, PTH106, PTH108, PTH115, PTH116, PTH118, PTH120, PTH123, PTH208, PTH211

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import stat
from collections.abc import Callable, Collection
from typing import Final

from dfslib.client.bodies import Sent
from dfslib.client.part_files import is_part_name, naming, own_part
from dfslib.client.trees.sides import Status, Xattrs, changed, is_portable
from dfslib.wire.trees import Metadata

_RESOLUTIONS_NS: Final = (2 * 10**9, 10**9, 10**7, 1000, 100)
"""The timestamp resolutions of, in order: FAT; HFS+, ext3 and exfat-fuse; exFAT; UFS; NTFS and SMB."""


class LocalSide:
    """File operations on the local source or destination tree of a copy."""

    def __init__(self, top: str) -> None:
        self.top = top
        self._prefix = os.path.join(top, "")

    def place(self, path: str) -> str:
        return self._prefix + path if path else self.top

    def status(self, path: str, *, follow: bool = False) -> Status | None:
        try:
            return os.stat(self.place(path), follow_symlinks=follow)
        except FileNotFoundError:
            return None

    def entries(self, path: str) -> dict[str, Status]:
        found: dict[str, Status] = {}
        with os.scandir(self.place(path)) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):  # removed since it was listed
                    found[entry.name] = entry.stat(follow_symlinks=False)
        return found

    def lookup(self, path: str, names: Collection[str]) -> dict[str, Status] | None:
        found: dict[str, Status] = {}
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                found[name] = os.lstat(os.path.join(self.place(path), name))
        # On a disk that ignores case, a name may have led to an entry that is spelled differently.
        return None if found and found.keys() - os.listdir(self.place(path)) else found

    def target(self, path: str, found: Status) -> str:
        return os.readlink(self.place(path))

    def is_lost(self, path: str, found: Status) -> bool:
        return False

    def digest(self, path: str, moved: Sent) -> str:
        with open(self.place(path), "rb") as file:
            return hashlib.file_digest(file, "blake2b").hexdigest()

    def xattrs(self, path: str, found: Status) -> Xattrs:
        if not hasattr(os, "listxattr"):
            return {}
        place, follow = self.place(path), not path and not stat.S_ISLNK(found.st_mode)
        try:
            names = [os.fsencode(name) for name in os.listxattr(place, follow_symlinks=follow)]
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            return {}
        return {name: os.getxattr(place, name, follow_symlinks=follow) for name in names if is_portable(name)}

    def may_set_xattr(self, name: bytes) -> bool:
        return name.startswith((b"user.", b"system.")) or (hasattr(os, "geteuid") and os.geteuid() == 0)

    def same_time(self, mtime_ns: int, found: Status) -> bool:
        """Whether the file with attributes `found` has the mtime `mtime_ns`, within its file system's timestamp
        resolution.

        The resolution is inferred from the rounding of the file's mtime and ctime; no program can set the ctime. This
        avoids writing a test file, which a dry run must not do.
        """
        if mtime_ns == found.st_mtime_ns:
            return True
        step_ns = next(
            (step for step in _RESOLUTIONS_NS if not (found.st_mtime_ns % step or found.st_ctime_ns % step)), 1
        )
        return abs(mtime_ns - found.st_mtime_ns) < step_ns

    def make_directory(self, path: str, mode: int, *, parents: bool = False) -> None:
        (os.makedirs if parents else os.mkdir)(self.place(path), mode)

    def make_node(self, path: str, like: Status, target: str) -> None:
        if stat.S_ISLNK(like.st_mode):
            self._replace(path, lambda place: os.symlink(target, place))
        else:
            self._replace(path, lambda place: os.mknod(place, stat.S_IFMT(like.st_mode) | 0o600, like.st_rdev))

    def link(self, file: str, path: str) -> None:
        self._replace(path, lambda place: os.link(self.place(file), place, follow_symlinks=False))

    def _replace(self, path: str, make: Callable[[str], None]) -> None:
        """Create an entry by calling `make`, atomically replacing any old one, which is kept if that fails."""
        place = self.place(path)
        with naming(place):
            try:
                make(place)
            except FileExistsError:
                make(part := os.fsdecode(own_part(os.fsencode(os.path.dirname(place)))))
                try:
                    os.rename(part, place)
                finally:
                    # rename(2) leaves the source if both names are the same file
                    with contextlib.suppress(FileNotFoundError):
                        os.unlink(part)

    def rename(self, path: str, new_path: str) -> None:
        os.rename(self.place(path), self.place(new_path))

    def set_metadata(self, path: str, metadata: Metadata, *, is_link: bool = False) -> bool:
        with naming(self.place(path)):
            return set_local_metadata(self.place(path), metadata, is_link=is_link)

    def remove(self, path: str, found: Status) -> None:
        place = self.place(path)
        if stat.S_ISDIR(found.st_mode):
            os.rmdir(place)
            return
        if is_part_name(path.rpartition("/")[2]) and not os.path.lexists(place):  # a download has used it up
            return
        now = os.lstat(place)
        if (now.st_ino, now.st_size, now.st_mtime_ns) != (found.st_ino, found.st_size, found.st_mtime_ns):
            raise changed(place)
        os.unlink(place)

    def make_durable(self, path: str, found: Status) -> None:
        # other file types are synced with their directory
        if stat.S_ISREG(found.st_mode) or stat.S_ISDIR(found.st_mode):
            _sync(self.place(path))
        if not path:
            _sync(os.path.dirname(self.top.rstrip("/")) or ".")


def set_local_metadata(file: str | int, metadata: Metadata, *, is_link: bool = False) -> bool:
    """Set the attributes of a local path or descriptor. Return False if the owner or group was refused.

    The owner is set first, because chown(2) clears set-user-id bits and capabilities. The time is set last, because it
    marks the copy as complete.
    """
    is_owned = metadata.uid is None or _chown(file, metadata.uid, metadata.gid, follow=not is_link)
    if metadata.xattrs:
        if not hasattr(os, "setxattr"):
            raise OSError(errno.ENOTSUP, "cannot set extended attributes on this operating system", file)
        if not is_link and metadata.mode is not None and not os.stat(file).st_mode & stat.S_IWUSR:
            os.chmod(file, metadata.mode & 0o777 | stat.S_IWUSR)  # xattr(7) requires write permission
        for name, value in metadata.xattrs_in_order():
            if value is None:
                _remove_xattr(file, name, follow=not is_link)
            else:
                os.setxattr(file, name, value, follow_symlinks=not is_link)
    if metadata.mode is not None and not is_link:
        # A set-user-id program must not run as a different user than its source does.
        os.chmod(file, metadata.mode if is_owned else metadata.mode & ~(stat.S_ISUID | stat.S_ISGID))
    if metadata.mtime_ns is not None:
        os.utime(file, ns=(metadata.mtime_ns, metadata.mtime_ns), follow_symlinks=not is_link)
    return is_owned


def _remove_xattr(file: str | int, name: bytes, *, follow: bool) -> None:
    """Remove an extended attribute if the file has it."""
    try:
        os.removexattr(file, name, follow_symlinks=follow)
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise


def _chown(file: str | int, uid: int, gid: int | None, *, follow: bool) -> bool:
    """Set owner and group, or else the group alone. Return whether both were set."""
    for owner in (uid, -1) if hasattr(os, "chown") else ():
        try:
            os.chown(file, owner, -1 if gid is None else gid, follow_symlinks=follow)
            return owner == uid
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EINVAL, errno.ENOTSUP):  # EINVAL: not in this user namespace
                raise
    return False


def _sync(place: str) -> None:
    descriptor = os.open(place, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
