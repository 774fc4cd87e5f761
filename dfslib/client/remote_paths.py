"""Convert and validate DFS paths given as strings, bytes or path objects. No I/O.

Strings are encoded with `os.fsencode`. DFS has no working directory, so the leading slash is optional and a path that
begins with `..` is refused. Any other `..` is sent unchanged; the namenode resolves it after symbolic links, as POSIX
requires, and never above the root. An `Entry` means its full path. `str(entry)` and a local `os.DirEntry` are refused.
"""

from __future__ import annotations

import errno
import os
import re
from typing import Final

from dfslib.wire import routes

RemotePath = str | bytes | os.PathLike[str] | os.PathLike[bytes]
URL: Final = r"[A-Za-z][A-Za-z0-9+.-]+://"
"""Matches the start of a URL."""


class ClusterPath:
    """Base class of `Entry` and `DfsPath`: path objects that name a file in DFS, and never a local one."""

    __slots__ = ()

    @property
    def path(self) -> str:
        """The full path in DFS."""
        raise NotImplementedError

    def __fspath__(self) -> str:
        """Raise TypeError, because `open`, `shutil.rmtree` and the like would act on the local file of that name."""
        raise TypeError(f"a local path is required, but {self.path!r} is a DFS path: use the client's methods for it")


class BareName(str):
    """A directory entry's name without its directory, as `str(entry)` returns it. Client methods refuse it as a path.

    As a path it would mean the file of that name in the root directory, not the one in `parent`.
    """

    __slots__ = ("parent",)
    parent: str

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)


def given(path: RemotePath) -> str | bytes:
    """Return a DFS path as the string or bytes that the caller gave, like `os.fspath`."""
    return path.path if isinstance(path, ClusterPath) else os.fspath(path)


def to_bytes(path: RemotePath) -> bytes:
    """Encode a path as bytes.

    Like open(), raises FileNotFoundError for an empty path and ValueError for NUL. Raises TypeError for a local
    `os.DirEntry` and for `str(entry)`.
    """
    if isinstance(path, os.DirEntry):
        raise TypeError(f"a DFS path is required, but {path.path!r} is an entry of a local directory")
    if isinstance(path, BareName):
        raise TypeError(
            f"a path is required, but {str(path)!r} is only a name in {path.parent!r}: pass the entry itself"
        )
    raw = os.fsencode(given(path))
    if not raw:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), given(path))
    if b"\0" in raw:
        raise ValueError("embedded null byte")
    return raw


def target(path: RemotePath, query: str = "", route: str = routes.FS) -> str:
    """Return the percent-encoded request target `/fs/PATH?query`."""
    url = routes.fs(_rooted(path), route)
    return f"{url}?{query}" if query else url


def absolute(path: RemotePath) -> bytes:
    """Return the path with one leading slash, for use in a query parameter."""
    return b"/" + _rooted(path).lstrip(b"/")


def plain(path: RemotePath) -> str:
    """Return the path with a leading slash, and without empty or `.` components."""
    return "/" + os.fsdecode(b"/".join(part for part in _rooted(path).split(b"/") if part not in (b"", b".")))


def _rooted(path: RemotePath) -> bytes:
    """Encode a path as bytes. Raises OSError(EINVAL) if it begins with `..` or is a URL."""
    raw = to_bytes(path)
    if raw == b".." or raw.startswith(b"../"):
        text = "the path is relative, but DFS has no working directory: begin it with a slash"
        raise OSError(errno.EINVAL, text, given(path))
    if b":/" in raw:
        require_no_url(os.fsdecode(raw))
    return raw


def require_no_url(path: str) -> None:
    """Raise OSError(EINVAL) for a URL or a command's `dfs:/PATH`, which would become a directory such as `s3:`."""
    if re.match(URL, path):  # not repeated in the error: it may contain a password
        raise OSError(errno.EINVAL, "a path in DFS is required, not a URL: pass the address to the client instead")
    if path.startswith("dfs:/"):
        raise OSError(errno.EINVAL, "only commands take the prefix dfs:, so omit it", path)


def last_name(path: RemotePath) -> bytes:
    """Return the last component, ignoring trailing slashes. Empty for the root."""
    return to_bytes(path).rstrip(b"/").rpartition(b"/")[2]


def parent(path: RemotePath) -> bytes:
    """Return the path without its last component. The root is its own parent."""
    return b"/" + to_bytes(path).strip(b"/").rpartition(b"/")[0]


def join(directory: RemotePath, name: str | bytes) -> bytes:
    """Return the path of `name` in `directory`."""
    return to_bytes(directory).rstrip(b"/") + b"/" + os.fsencode(name)


def check_local_name(name: bytes) -> None:
    """Raise ValueError unless a name received from a server is a safe single path component.

    This keeps a download from writing outside its target directory.
    """
    if not name or name in (b".", b"..") or b"/" in name or b"\0" in name:
        raise ValueError(f"{os.fsdecode(name)!r} is not a valid file name")
