"""One of two trees: of DFS or local, asked and changed by paths relative to its top ("" is the top itself).

Attributes are `os.stat`'s or `FileInfo`, which have the same names. Names are text as `os.fsdecode` makes it.
"""
# Names are any bytes and are kept exactly as given; Path rewrites them.
# ruff: noqa: PTH101, PTH103, PTH106, PTH108, PTH115, PTH116, PTH118, PTH120, PTH123

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import posixpath
import re
import secrets
import stat
from collections.abc import Iterator
from typing import Final, Protocol

from dfslib.client import remote_paths
from dfslib.client.bodies import Sent
from dfslib.client.namenode import HttpNameNode
from dfslib.client.owners import own_user
from dfslib.client.results import FileInfo

Status = os.stat_result | FileInfo
MODE_BITS: Final = 0o1777
"""What both sides can have: downloads leave set-user-id and set-group-id behind."""
_DIGEST: Final = "blake2b"
_PART: Final = re.compile(r"\..*\.dfs-(part|etag)", re.DOTALL)
"""What a download has not finished is no part of the tree."""


class Side(Protocol):
    """Methods raise OSError."""

    @property
    def top(self) -> str: ...

    def place(self, path: str) -> str:
        """The whole path."""

    def status(self, path: str, *, follow: bool = False) -> Status | None:
        """None where nothing is there."""

    def entries(self, path: str) -> dict[str, Status]:
        """What is in a directory, links as such."""

    def target(self, path: str, found: Status) -> str:
        """Where a symbolic link leads."""

    def digest(self, path: str, moved: Sent) -> str:
        """The checksum of a file's content. Reads all of it; `moved` hears of each piece that the network brings."""

    def make_directory(self, path: str, mode: int) -> None:
        """With those above it that are missing. It belongs to who makes it."""

    def set_attributes(self, path: str, found: Status) -> None:
        """The mode and the time of a file or directory."""

    def remove(self, path: str, found: Status) -> None:
        """A file only if it still is what was found, a directory only if it is empty."""

    def extended(self, path: str) -> dict[str, bytes]:
        """The extended attributes that users set."""

    def complete(self, path: str, found: Status, extended: dict[str, bytes]) -> None:
        """Give a copy what uploads and downloads leave out: extended attributes, and where root asks the owner."""

    def make_durable(self, path: str, found: Status) -> None:
        """Return when a crash of the machine cannot take it any more."""


class LocalSide:
    """A tree on a disk."""

    def __init__(self, top: str) -> None:
        self.top = top

    def place(self, path: str) -> str:
        return os.path.join(self.top, path) if path else self.top

    def status(self, path: str, *, follow: bool = False) -> Status | None:
        try:
            return os.stat(self.place(path), follow_symlinks=follow)
        except FileNotFoundError:
            return None

    def entries(self, path: str) -> dict[str, Status]:
        found: dict[str, Status] = {}
        with os.scandir(self.place(path)) as entries:
            for entry in entries:
                if not _PART.fullmatch(entry.name):
                    with contextlib.suppress(FileNotFoundError):  # removed since
                        found[entry.name] = entry.stat(follow_symlinks=False)
        return found

    def target(self, path: str, found: Status) -> str:
        return os.readlink(self.place(path))

    def digest(self, path: str, moved: Sent) -> str:
        with open(self.place(path), "rb") as file:
            return hashlib.file_digest(file, _DIGEST).hexdigest()

    def make_directory(self, path: str, mode: int) -> None:
        os.makedirs(self.place(path), exist_ok=True)
        os.chmod(self.place(path), mode & MODE_BITS | stat.S_IRWXU)  # to be filled; `set_attributes` comes last

    def set_attributes(self, path: str, found: Status) -> None:
        os.chmod(self.place(path), found.st_mode & MODE_BITS)
        os.utime(self.place(path), ns=(found.st_mtime_ns, found.st_mtime_ns))

    def remove(self, path: str, found: Status) -> None:
        place = self.place(path)
        if stat.S_ISDIR(found.st_mode):
            os.rmdir(place)
            return
        now = os.lstat(place)
        if (now.st_ino, now.st_size, now.st_mtime_ns) != (found.st_ino, found.st_size, found.st_mtime_ns):
            raise changed(place)
        os.unlink(place)

    def extended(self, path: str) -> dict[str, bytes]:
        if not hasattr(os, "listxattr"):
            return {}
        place = self.place(path)
        try:
            names = os.listxattr(place)
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            return {}
        return {name: os.getxattr(place, name) for name in names if _is_users(name)}

    def complete(self, path: str, found: Status, extended: dict[str, bytes]) -> None:
        for name, value in extended.items():
            os.setxattr(self.place(path), name, value)
        if hasattr(os, "geteuid") and os.geteuid() == 0:
            os.chown(self.place(path), found.st_uid, found.st_gid, follow_symlinks=False)

    def make_durable(self, path: str, found: Status) -> None:
        if not stat.S_ISLNK(found.st_mode):  # that one is in its directory
            _sync(self.place(path))
        if not path:
            _sync(os.path.dirname(self.top.rstrip("/")) or ".")


def _sync(place: str) -> None:
    descriptor = os.open(place, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class RemoteSide:
    """A tree of DFS."""

    def __init__(self, namenode: HttpNameNode, top: str) -> None:
        self._namenode = namenode
        self.top = top

    def place(self, path: str) -> str:
        return os.fsdecode(remote_paths.join(self.top, path)) if path else self.top

    def status(self, path: str, *, follow: bool = False) -> Status | None:
        try:
            return self._namenode.stat(self.place(path)) if follow else self._namenode.lstat(self.place(path))
        except FileNotFoundError:
            return None

    def entries(self, path: str) -> dict[str, Status]:
        found: dict[str, Status] = {}
        for entry in self._namenode.scandir(self.place(path)):
            try:
                remote_paths.check_local_name(os.fsencode(entry.name))
            except ValueError as error:  # a server's word is no way out of the other side's top
                raise OSError(errno.EINVAL, str(error), self.place(path)) from error
            found[entry.name] = entry.info
        return found

    def target(self, path: str, found: Status) -> str:
        return found.target if isinstance(found, FileInfo) else self._namenode.readlink(self.place(path))

    def digest(self, path: str, moved: Sent) -> str:
        return self._namenode.checksum(self.place(path), _DIGEST, moved)

    def make_directory(self, path: str, mode: int) -> None:
        place = self.place(path)
        with contextlib.suppress(FileExistsError):
            self._namenode.makedirs(place, mode & MODE_BITS)
            if (owner := own_user()).is_given and owner.uid is not None and owner.gid is not None:
                self._namenode.chown(place, owner.uid, owner.gid)

    def set_attributes(self, path: str, found: Status) -> None:
        place = self.place(path)
        self._namenode.chmod(place, found.st_mode & MODE_BITS)
        self._namenode.utime(place, ns=(found.st_mtime_ns, found.st_mtime_ns))

    def remove(self, path: str, found: Status) -> None:
        place = self.place(path)
        if stat.S_ISDIR(found.st_mode):
            self._namenode.rmdir(place)
            return
        try:
            self._namenode.unlink(place, if_match=found.etag if isinstance(found, FileInfo) else "")
        except FileExistsError as error:
            raise changed(place) from error

    def extended(self, path: str) -> dict[str, bytes]:
        place = self.place(path)
        return {
            name: self._namenode.getxattr(place, name) for name in self._namenode.listxattr(place) if _is_users(name)
        }

    def complete(self, path: str, found: Status, extended: dict[str, bytes]) -> None:
        """An upload has given it its owner."""
        for name, value in extended.items():
            self._namenode.setxattr(self.place(path), name, value)

    def make_durable(self, path: str, found: Status) -> None:
        """Whatever was acknowledged is."""

    def set_apart(self, path: str) -> None:
        """Have a name lead to a copy of its file: an upload writes into the file, under all of its names."""
        place = self.place(path)
        copy = posixpath.join(posixpath.dirname(place), f".{secrets.token_hex(8)}.dfs-part")
        self._namenode.copy(place, copy)
        try:
            for name, value in self.extended(path).items():
                self._namenode.setxattr(copy, name, value)
            self._namenode.rename(copy, place)
        except BaseException:
            with contextlib.suppress(FileNotFoundError):  # it has the name after all
                self._namenode.unlink(copy)
            raise


def _is_users(name: str) -> bool:
    return name.startswith("user.") and not name.startswith("user.dfs.")


def changed(place: str) -> OSError:
    return OSError(errno.ESTALE, "not removed, it has changed meanwhile", place)


def above(path: str) -> Iterator[str]:
    """The directories that a path is in, the nearest first, without the top."""
    while path := path.rpartition("/")[0]:
        yield path
