"""The interface to the source or destination tree of a copy, in DFS or on a local disk.

Paths are relative to the tree's root, called its top; "" is the top itself. A status is an `os.stat_result` or a
`FileInfo`, which have the same attribute names. Names are text as `os.fsdecode` returns it.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Collection, Iterator
from os import stat_result
from typing import Protocol

from dfslib.client.bodies import Sent
from dfslib.client.results import FileInfo
from dfslib.model import is_in_snapshot
from dfslib.wire.trees import Metadata

Status = stat_result | FileInfo
Xattrs = dict[bytes, bytes]


class ListedInfo(FileInfo, frozen=True):
    """An entry with what only a listing shows: its extended attributes, if requested, and `Attr.is_team`."""

    xattrs: Xattrs | None = None
    is_team: bool = False


class Side(Protocol):
    """File operations on the source or destination tree of a copy. Methods raise OSError.

    They follow a symbolic link only at the tree's root, and only if the status passed in is not that of a link.
    """

    @property
    def top(self) -> str: ...

    def place(self, path: str) -> str:
        """Convert a path relative to the tree's root to a full local or DFS path."""

    def status(self, path: str, *, follow: bool = False) -> Status | None:
        """Return the attributes of `path`, or None if it does not exist."""

    def entries(self, path: str) -> dict[str, Status]:
        """Return a directory's entries, as attributes by name."""

    def lookup(self, path: str, names: Collection[str]) -> dict[str, Status] | None:
        """Return those of a directory's entries that have these names, or None if it must be listed in full."""

    def target(self, path: str, found: Status) -> str:
        """Return a symbolic link's target."""

    def is_lost(self, path: str, found: Status) -> bool:
        """Whether a file's content is known to be unreadable, because no reachable datanode has it."""

    def digest(self, path: str, moved: Sent) -> str:
        """Return the checksum of a file's content. `moved` is called for each piece that crosses the network."""

    def xattrs(self, path: str, found: Status) -> Xattrs:
        """Return the extended attributes that a copy preserves (see `is_portable`)."""

    def may_set_xattr(self, name: bytes) -> bool:
        """Whether this process has the privilege that the attribute's namespace needs."""

    def same_time(self, mtime_ns: int, found: Status) -> bool:
        """Whether the attributes `found` have the mtime `mtime_ns`, at the file system's timestamp resolution."""

    def make_directory(self, path: str, mode: int, *, parents: bool = False) -> None:
        """Create a directory. Raises FileExistsError if the name is taken."""

    def make_node(self, path: str, like: Status, target: str) -> None:
        """Create a symbolic link or special file of the same type as `like`, replacing anything but a directory."""

    def link(self, file: str, path: str) -> None:
        """Create a hard link to `file`. It replaces anything but a directory."""

    def rename(self, path: str, new_path: str) -> None: ...

    def set_metadata(self, path: str, metadata: Metadata, *, is_link: bool = False) -> bool:
        """Set attributes. Return False if the owner or group was refused; the others are set even then."""

    def remove(self, path: str, found: Status) -> None:
        """Remove an empty directory, or a file that has not changed since its attributes `found` were read."""

    def make_durable(self, path: str, found: Status) -> None:
        """Wait until the entry would survive a crash of the machine."""


def is_portable(xattr: bytes) -> bool:
    """Whether copies preserve an extended attribute. DFS's own settings and SELinux labels are not copied."""
    if xattr.startswith(b"system."):
        return xattr.startswith(b"system.posix_acl_")
    if xattr in (b"user.dfs.object", b"user.dfs.private"):  # an S3 object's headers, tags and ACL are no settings
        return True
    is_setting = xattr.startswith((b"user.dfs.", b"trusted.dfs.")) or xattr == b"security.selinux"
    return not is_setting and xattr.startswith((b"user.", b"trusted.", b"security."))


def is_directory(found: Status | None) -> bool:
    return found is not None and stat.S_ISDIR(found.st_mode)


def changed(place: str) -> OSError:
    return OSError(errno.ESTALE, "not removed, it has changed meanwhile", place)


def above(path: str) -> Iterator[str]:
    """Yield the ancestors of a relative path, the nearest first, without the tree's root."""
    while path := path.rpartition("/")[0]:
        yield path


def require_data(side: Side, path: str, found: Status | None) -> None:
    """Raise OSError(EIO) if an entry is a file whose content is lost."""
    if found is not None and side.is_lost(path, found):
        evicted = "was deleted from history to free space, or " if is_in_snapshot(found.st_ino) else ""
        raise OSError(errno.EIO, f"its data {evicted}is on no reachable datanode; see dfs status", side.place(path))
