"""`DfsPath`: a `pathlib.Path` lookalike for DFS.

Pure path operations delegate to `pathlib.PurePosixPath`, and I/O to `HttpNameNode`.
"""

from __future__ import annotations

import errno
import functools
import os
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import IO, Any, Final, Self

from dfslib.client.globbing import Glob
from dfslib.client.namenode import HttpNameNode
from dfslib.client.remote_paths import ClusterPath, given, require_no_url
from dfslib.client.results import FileInfo
from dfslib.client.walking import OnError

Segment = str | os.PathLike[str]
_LINKS_MAX: Final = 40
"""The limit on symbolic links in one path, as in path_resolution(7)."""


@functools.total_ordering
class DfsPath(ClusterPath):
    """An absolute path in the cluster that `client` connects to.

        notes = DfsPath(HttpNameNode("http://localhost:8180/"), "/notes")
        (notes / "today.txt").write_text("The first line.\\n")

    Paths are equal if they have the same namenode URLs and the same path. `HttpNameNode` methods accept a DfsPath as a
    remote path. Nothing accepts it as a local one. Errors are those of `HttpNameNode`.
    """

    __slots__ = ("_pure", "client")

    def __init__(self, client: HttpNameNode, *segments: Segment) -> None:
        if segments and isinstance(segments[0], str):
            require_no_url(segments[0])
        self.client = client
        self._pure = PurePosixPath("/", *map(_text, segments))

    def _at(self, path: PurePosixPath) -> Self:
        return type(self)(self.client, path)

    # Pure path operations

    @property
    def path(self) -> str:
        return str(self._pure)

    def __str__(self) -> str:
        return str(self._pure)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.client!r}, {str(self)!r})"

    def __eq__(self, other: object) -> bool:
        return self._key() == other._key() if isinstance(other, DfsPath) else NotImplemented

    def __lt__(self, other: object) -> bool:
        return self._key() < other._key() if isinstance(other, DfsPath) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._key())

    def _key(self) -> tuple[tuple[str, ...], PurePosixPath]:
        return tuple(sorted(self.client.transport.urls)), self._pure  # `client.url` changes at a failover

    def _is_elsewhere(self, other: Segment) -> bool:
        """Whether `other` is a path in another cluster."""
        if not isinstance(other, DfsPath) or self._key()[0] == other._key()[0]:
            return False
        return self.client.status().cluster_id != other.client.status().cluster_id

    def _here(self, other: Segment) -> Segment:
        """Return `other`. Raises OSError(EXDEV) if it is in another cluster."""
        if self._is_elsewhere(other):
            raise OSError(errno.EXDEV, "the paths are in different clusters", self.path, None, _text(other))
        return other

    def __truediv__(self, segment: Segment) -> Self:
        return self._at(self._pure / _text(segment))

    def joinpath(self, *segments: Segment) -> Self:
        return self._at(self._pure.joinpath(*map(_text, segments)))

    @property
    def name(self) -> str:
        return self._pure.name

    @property
    def stem(self) -> str:
        return self._pure.stem

    @property
    def suffix(self) -> str:
        return self._pure.suffix

    @property
    def suffixes(self) -> list[str]:
        return self._pure.suffixes

    @property
    def anchor(self) -> str:
        return self._pure.anchor

    @property
    def parts(self) -> tuple[str, ...]:
        return self._pure.parts

    @property
    def parent(self) -> Self:
        return self._at(self._pure.parent)

    @property
    def parents(self) -> tuple[Self, ...]:
        return tuple(self._at(parent) for parent in self._pure.parents)

    def with_name(self, name: str) -> Self:
        return self._at(self._pure.with_name(name))

    def with_stem(self, stem: str) -> Self:
        return self._at(self._pure.with_stem(stem))

    def with_suffix(self, suffix: str) -> Self:
        return self._at(self._pure.with_suffix(suffix))

    def relative_to(self, other: Segment) -> PurePosixPath:
        return self._pure.relative_to(_text(other))

    def is_relative_to(self, other: Segment) -> bool:
        return self._pure.is_relative_to(_text(other))

    def match(self, pattern: str) -> bool:
        return self._pure.match(pattern)

    def as_posix(self) -> str:
        return str(self)

    def is_absolute(self) -> bool:
        return True

    def absolute(self) -> Self:
        return self

    # Queries

    def stat(self, *, follow_symlinks: bool = True) -> FileInfo:
        return self.client.stat(self) if follow_symlinks else self.client.lstat(self)

    def lstat(self) -> FileInfo:
        return self.client.lstat(self)

    def exists(self) -> bool:
        return self.client.exists(self)

    def is_dir(self) -> bool:
        return self.client.isdir(self)

    def is_file(self) -> bool:
        return self.client.isfile(self)

    def is_symlink(self) -> bool:
        try:
            return self.client.lstat(self).is_symlink
        except (FileNotFoundError, NotADirectoryError):
            return False

    def samefile(self, other: Segment) -> bool:
        return not self._is_elsewhere(other) and self.client.stat(self).ino == self.client.stat(other).ino

    def readlink(self) -> PurePosixPath:
        return PurePosixPath(self.client.readlink(self))

    def resolve(self, strict: bool = False) -> Self:
        """Resolve symbolic links and `..`. Raises OSError(ELOOP) or, with `strict`, FileNotFoundError."""
        found, waiting, links = PurePosixPath("/"), [*reversed(self.parts[1:])], 0
        while waiting:
            name = waiting.pop()
            if name == "..":
                found = found.parent
                continue
            try:
                target = PurePosixPath(self.client.readlink(found / name))
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.ENOENT, errno.ENOTDIR):
                    raise
                found /= name
                continue
            links += 1
            if links > _LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(self))
            found = PurePosixPath("/") if target.is_absolute() else found
            waiting += [part for part in reversed(target.parts) if part != "/"]
        if strict:
            self.client.stat(found)
        return self._at(found)

    def iterdir(self) -> Iterator[Self]:
        """Iterate over the directory's entries, sorted by name. Raises immediately if this is not a directory."""
        return iter([self / entry.name for entry in self.client.ls(self)])

    def glob(self, pattern: str) -> Iterator[Self]:
        """Yield the paths below this directory that match `pattern`. `**` matches any number of directories."""
        if not pattern:
            raise ValueError(f"Unacceptable pattern: {pattern!r}")
        if pattern.startswith("/"):
            raise NotImplementedError("Non-relative patterns are unsupported")
        search = Glob(self.client.operations, hidden=True, prefer_names=False)
        return (self.joinpath(found.path) for found in search.matches(pattern, self.path))

    def rglob(self, pattern: str) -> Iterator[Self]:
        return self.glob(f"**/{pattern}")

    def walk(
        self, top_down: bool = True, follow_symlinks: bool = False, *, on_error: OnError | None = None
    ) -> Iterator[tuple[Self, list[str], list[str]]]:
        for path, directories, files in self.client.walk(self, top_down, on_error, follow_symlinks):
            yield self.joinpath(path), directories, files

    # Content

    def open(
        self, mode: str = "r", encoding: str | None = None, errors: str | None = None, newline: str | None = None
    ) -> IO[Any]:
        return self.client.open(self, mode, encoding, errors, newline)

    def read_bytes(self) -> bytes:
        return self.client.read_bytes(self)

    def read_text(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        return self.client.read_text(self, encoding, errors)

    def write_bytes(self, data: bytes) -> int:
        return self.client.write_bytes(self, data)

    def write_text(self, data: str, encoding: str = "utf-8", errors: str = "strict") -> int:
        return self.client.write_text(self, data, encoding, errors)

    # Changes

    def mkdir(self, mode: int | None = None, parents: bool = False, exist_ok: bool = False) -> None:
        """Create this directory. Raises FileExistsError, unless `exist_ok` and the path is a directory."""
        try:
            if parents:
                self.client.makedirs(self, mode)
            else:
                self.client.mkdir(self, mode=mode)
        except FileExistsError:
            if not exist_ok or not self.is_dir():
                raise

    def touch(self, exist_ok: bool = True) -> None:
        if exist_ok:
            self.client.touch(self)
        else:
            self.client.tee(self, b"", exclusive=True)

    def unlink(self, missing_ok: bool = False) -> None:
        self.client.unlink(self, missing_ok)

    def rmdir(self) -> None:
        self.client.rmdir(self)

    def rename(self, target: Segment) -> Self:
        """Rename to exactly `target`, which is relative to the root, replacing any file there."""
        self.client.rename(self, self._here(target))
        return type(self)(self.client, target)

    replace = rename

    def chmod(self, mode: int) -> None:
        self.client.chmod(self, mode)

    def symlink_to(self, target: Segment) -> None:
        self.client.symlink(target, self)

    def hardlink_to(self, target: Segment) -> None:
        self.client.ln(self._here(target), self)


def _text(segment: Segment) -> str:
    return os.fsdecode(given(segment))
