"""`HttpNameNode`: the file system for Python programs. Only turns what users write into `operations` and
the functions beside them; knows no HTTP.
"""

from __future__ import annotations

import builtins
import errno
import hashlib
import io
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import TracebackType
from typing import IO, TYPE_CHECKING, Any, ClassVar, Literal, Self, overload

from dfslib.client import file_objects, remote_paths, walking
from dfslib.client.administration import Administration
from dfslib.client.bodies import Body, Data, Sent
from dfslib.client.content import ContentChanged, RemoteContent
from dfslib.client.copying import check_not_inside, copy_file
from dfslib.client.entry import Entry, local_path
from dfslib.client.operations import AttributeChange, Operations, WriteOptions
from dfslib.client.parallel import Progress
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import FileInfo
from dfslib.client.retrying import Timing
from dfslib.client.special_files import Sink, write_all
from dfslib.client.transfers import JOBS, TransferOptions, pass_over, raise_error
from dfslib.client.transport import Transport
from dfslib.client.trees.carrying import Summary
from dfslib.client.trees.copier import copy_trees
from dfslib.client.trees.local_side import LocalSide
from dfslib.client.trees.remote_side import RemoteSide
from dfslib.client.watching import Watch
from dfslib.runtime.shown_token import TokenSource

if TYPE_CHECKING:
    import requests

    from dfslib.client.checking import Checker

LocalPath = str | os.PathLike[str]
BinaryMode = Literal[
    "rb", "wb", "xb", "ab", "br", "bw", "bx", "ba", "rb+", "wb+", "xb+", "ab+", "r+b", "w+b", "x+b", "a+b"
]
TextMode = Literal["r", "w", "x", "a", "rt", "wt", "xt", "at", "r+", "w+", "x+", "a+"]

_READ_AGAIN_MAX = 10
"""How often `cat` starts over for a file that is replaced while it is read."""


class HttpNameNode(Administration):
    """A DFS cluster, by the URL of its namenode.

    Paths are text, bytes or path objects, with or without their leading slash; text stands for bytes as in
    `os.fsencode`. An `Entry` of `ls` is its full path; where a local path is meant it is refused (TypeError), as an
    `os.DirEntry` is where one of DFS is meant. A path that begins with `..` is refused: OSError(EINVAL).

    Every method raises the OSError that Python raises for a local file (FileNotFoundError, IsADirectoryError, ...
    with `filename` set), and ConnectionError where the cluster does not answer. Calls that failed on the way are
    repeated for up to `timeout_s` seconds; changes carry an id by which the namenode does them once. PermissionError
    also tells of a namenode that asks for a token.

    An object may be used by several threads, and as a context manager; it pickles, for a pool of processes, and
    works on both sides of a fork. Without `session` it ignores the environment's proxies (`http_proxy`).
    """

    transport_kind: ClassVar[type[Transport]] = Transport

    def __init__(
        self,
        url: str = "http://localhost:8180/",
        timeout_s: float = 30.0,
        timing: Timing | None = None,
        token: TokenSource | None = None,
        session: requests.Session | None = None,
    ):
        """`url`: such as http://host:8180/ or host:8180; of several, with commas between them, the first that answers
        is used. `token`: what the namenode is shown, or a function that gives it; else it is what DFS_TOKEN holds, or
        the file that DFS_TOKEN_FILE names. `session`: a `requests.Session` whose adapters, proxies, certificates,
        headers and hooks are used; `close` leaves it open. Raises ValueError for an invalid URL or token. Does not
        connect yet."""
        super().__init__(self.transport_kind(url, timeout_s, timing, token=token, session=session))
        self._operations = Operations(self.transport)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.url!r})"

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections that are kept for later calls. The object stays usable."""
        self._operations.transport.close()

    @property
    def url(self) -> str:
        """Of the namenode that is asked now."""
        return self._operations.transport.url

    # The cluster

    def mkfs(self) -> None:
        """Empty the file system: delete everything below the root."""
        for entry in list(self._operations.entries("/")):
            self._operations.delete(remote_paths.join("/", entry.name), recursive=True)

    def checker(self) -> Checker:
        """Reads every copy of the files that it is given."""
        from dfslib.client.checking import Checker  # few programs check, and all begin with reading this file

        return Checker(self._operations)

    # Attributes and names

    def ls(self, path: RemotePath = "/") -> list[Entry]:
        """The entries of a directory with their attributes, sorted by name. `str(entry)` is the name; as a path, for
        every method here, an entry is the file itself (`entry.path`).

        Raises NotADirectoryError for a file.
        """
        return list(self._operations.entries(path))

    def scandir(self, path: RemotePath = "/", begin: str = "") -> walking.Scan:
        """`os.scandir`: the entries one after the other, asked for as they are needed; a context manager as there.
        They are sorted by the bytes of their names, and start with the first one that is not before `begin`."""
        return walking.Scan(self._operations.entries(path, begin))

    def stat(self, path: RemotePath) -> FileInfo:
        """Attributes; of what a symbolic link points to."""
        return self._operations.attributes(path)

    def lstat(self, path: RemotePath) -> FileInfo:
        """Attributes; of a symbolic link itself."""
        return self._operations.attributes(path, follow=False)

    def exists(self, path: RemotePath) -> bool:
        """Whether there is something; False for a broken symbolic link. Raises where that is not known."""
        return self._found(path) is not None

    def isdir(self, path: RemotePath) -> bool:
        """Whether it is a directory, or a symbolic link to one. Raises where that is not known."""
        info = self._found(path)
        return info is not None and info.is_dir

    def isfile(self, path: RemotePath) -> bool:
        """Whether it is a regular file, or a symbolic link to one. Raises where that is not known."""
        info = self._found(path)
        return info is not None and info.is_file

    def _found(self, path: RemotePath) -> FileInfo | None:
        """The attributes, or None where nothing can be there."""
        try:
            return self._operations.attributes(path)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG):
                return None
            raise

    def makedirs(self, path: RemotePath, mode: int | None = None, exist_ok: bool = False) -> None:
        """Make a directory and those above it that are missing. Raises FileExistsError unless `exist_ok`."""
        if not self._operations.make_directory(path, mode=mode, parents=True) and not exist_ok:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), os.fspath(path))

    def mkdir(self, path: RemotePath, parents: bool = False, mode: int | None = None) -> None:
        """Make a directory. With `parents` missing ones above it too, and one that is there is no error.

        Raises FileExistsError, FileNotFoundError.
        """
        self._operations.make_directory(path, mode=mode, parents=parents)

    def rmdir(self, path: RemotePath, force: bool = False) -> None:
        """Remove an empty directory, with `force` whatever is in it too.

        Raises NotADirectoryError, and OSError(ENOTEMPTY) without `force`.
        """
        if not self._operations.attributes(path, follow=False).is_dir:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), os.fspath(path))
        self._operations.delete(path, recursive=force)

    def rm(self, path: RemotePath, recursive: bool = False) -> None:
        """Remove a file or a symbolic link, with `recursive` a directory and what is in it too.

        Raises IsADirectoryError for a directory without `recursive`.
        """
        if not recursive and self._operations.attributes(path, follow=False).is_dir:
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(path))
        self._operations.delete(path, recursive=recursive)

    def unlink(self, path: RemotePath, missing_ok: bool = False, if_match: str = "") -> None:
        """Remove a file or a symbolic link. Raises FileNotFoundError unless `missing_ok`, and IsADirectoryError.

        `if_match`: the ETag that the content must have, else FileExistsError, and nothing is removed."""
        try:
            if if_match:
                self._operations.delete(path, if_match=if_match)
            else:
                self.rm(path)
        except FileNotFoundError:
            if not missing_ok:
                raise

    def cp(self, src: RemotePath, dst: RemotePath, *, archive: bool = False) -> None:
        """Copy a file, or a directory with all that is in it, within the cluster; no data moves.

        Into `dst` where that is a directory, as cp(1) does; a file in the way is replaced. A symbolic link
        named as `src` is followed where it leads to a file; below a directory links stay links.
        `archive`: also keep times, hard links, extended attributes and special files, and follow no link.
        """
        destination = self._into(src, dst)
        if archive:
            self.copy_tree(src, destination, archive=True)
            return
        try:
            copy_file(self._operations, src, destination)
        except IsADirectoryError:
            self.copy_tree(src, destination)

    def mv(self, src: RemotePath, dst: RemotePath, replace: bool = True) -> FileInfo:
        """Rename, atomically. Into `dst` where that is a directory, as mv(1) does.

        A file in the way is replaced; without `replace` that is a FileExistsError.
        """
        return self._operations.rename(src, self._into(src, dst), replace=replace)

    def ln(self, src: RemotePath, dst: RemotePath) -> FileInfo:
        """Make `dst` one more name of the file `src` (a hard link). Raises FileExistsError."""
        return self._operations.link(src, dst)

    def symlink(self, target: RemotePath, path: RemotePath) -> FileInfo:
        """Make `path` a symbolic link to `target`, as os.symlink does. Raises FileExistsError."""
        return self._operations.symlink(target, path)

    def readlink(self, path: RemotePath) -> str:
        """Where a symbolic link points. Raises OSError(EINVAL) for anything else."""
        info = self._operations.attributes(path, follow=False)
        if not info.is_symlink:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), os.fspath(path))
        return info.target

    def touch(self, path: RemotePath) -> FileInfo:
        """Make an empty file, or set the times of what is there to now."""
        return self._operations.touch(path)

    def chmod(self, path: RemotePath, mode: int, follow_symlinks: bool = True) -> FileInfo:
        """Set the permission bits (07777)."""
        return self._operations.set_attributes(path, AttributeChange(mode=mode), follow=follow_symlinks)

    def chown(self, path: RemotePath, uid: int, gid: int, follow_symlinks: bool = True) -> FileInfo:
        """Set owner and group, by number; -1 leaves one as it is."""
        change = AttributeChange(uid=None if uid == -1 else uid, gid=None if gid == -1 else gid)
        return self._operations.set_attributes(path, change, follow=follow_symlinks)

    def utime(
        self,
        path: RemotePath,
        times: tuple[float, float] | None = None,
        *,
        ns: tuple[int, int] | None = None,
        follow_symlinks: bool = True,
    ) -> FileInfo:
        """Set the times of access and change: `times` in seconds or `ns` in nanoseconds; neither: to now."""
        if times is not None and ns is not None:
            raise ValueError("utime: you may specify either 'times' or 'ns' but not both")
        if ns is None:
            if times is None:
                return self._operations.touch(path)
            ns = (round(times[0] * 1e9), round(times[1] * 1e9))
        change = AttributeChange(atime_ns=ns[0], mtime_ns=ns[1])
        return self._operations.set_attributes(path, change, follow=follow_symlinks)

    def getxattr(self, path: RemotePath, name: str) -> bytes:
        """An extended attribute. Raises OSError(ENODATA) where it is not there."""
        value = self._operations.extended_attributes(path).get(name)
        if value is None:
            raise OSError(errno.ENODATA, os.strerror(errno.ENODATA), os.fspath(path))
        return value

    def setxattr(
        self, path: RemotePath, name: str, value: bytes, *, create: bool = False, replace: bool = False
    ) -> None:
        """Set an extended attribute; with `create` only a new one, with `replace` only one that is there."""
        self._operations.set_extended_attribute(path, name, value, create=create, replace=replace)

    def listxattr(self, path: RemotePath) -> list[str]:
        """The names of the extended attributes, sorted."""
        return sorted(self._operations.extended_attributes(path))

    def removexattr(self, path: RemotePath, name: str) -> None:
        """Remove an extended attribute. Raises OSError(ENODATA) where it is not there."""
        self._operations.remove_extended_attribute(path, name)

    # Content

    @overload
    def cat(self, path: RemotePath, file: None = None, *, start: int = 0, end: int | None = None) -> bytes: ...
    @overload
    def cat(self, path: RemotePath, file: Sink, *, start: int = 0, end: int | None = None) -> int: ...
    def cat(self, path: RemotePath, file: Sink | None = None, *, start: int = 0, end: int | None = None) -> bytes | int:
        """The content of a file, or its bytes from `start` up to `end`, counted as in `content[start:end]`; with `file`
        it is written there, piece by piece, and counted.

        Always one version's content: raises OSError(ESTALE) where another one came while `file` was
        being filled.
        """
        if file is None:
            return self._read_whole(path, start, end)
        count = 0
        for piece in self._pieces(path, start, end):
            write_all(file, piece)
            count += len(piece)
        return count

    def _read_whole(self, path: RemotePath, start: int = 0, end: int | None = None) -> bytes:
        for left in range(_READ_AGAIN_MAX, -1, -1):
            try:
                return b"".join(self._pieces(path, start, end))
            except ContentChanged:
                if not left:
                    raise
        raise AssertionError("unreachable")

    def _pieces(self, path: RemotePath, start: int, end: int | None) -> Iterator[bytes]:
        etag = ""
        if start < 0 or (end is not None and end < 0):
            info = self._operations.attributes(path)
            etag = info.etag
            start, end, _ = slice(start, end).indices(info.size)
        content = RemoteContent(self._operations.transport, path, etag)
        if end is not None and end <= start:
            content.locate()
            return iter(())
        return content.pieces(start, end)

    def read_many(self, paths: Iterable[RemotePath]) -> Iterator[tuple[RemotePath, bytes]]:
        """Each path with its file's content, in this order: for many small files, with few requests."""
        if isinstance(paths, str | bytes | os.PathLike):
            raise TypeError("paths must be several paths, as a list has them, not one")
        from dfslib.client.batches import read_many  # tarfile, which few programs need

        return read_many(self.transport, paths)

    def checksum(self, path: RemotePath, algorithm: str = "sha256", moved: Sent | None = None) -> str:
        """The checksum of a file's content in hexadecimal digits. `algorithm`: a name of `hashlib`. Reads all of it;
        `moved` is called with the size of each piece, and may take its time."""
        digest = hashlib.new(algorithm, usedforsecurity=False)
        for piece in self._pieces(path, 0, None):
            digest.update(piece)
            if moved is not None:
                moved(len(piece))
        return digest.hexdigest()

    def read_bytes(self, path: RemotePath) -> bytes:
        """The content of a file."""
        return self._read_whole(path)

    def read_text(self, path: RemotePath, encoding: str = "utf-8", errors: str = "strict") -> str:
        """The content of a file as text, with every end of line as `\\n`."""
        return io.TextIOWrapper(io.BytesIO(self._read_whole(path)), encoding, errors).read()

    def write_bytes(self, path: RemotePath, data: bytes) -> int:
        """Make `data` the content of a file: at once, or not at all. The number of bytes."""
        view = memoryview(data)
        self._operations.write(path, Body(view), WriteOptions())
        return view.nbytes

    def write_text(self, path: RemotePath, text: str, encoding: str = "utf-8", errors: str = "strict") -> int:
        """Make `text` the content of a file: at once, or not at all. The number of characters."""
        if not isinstance(text, str):
            raise TypeError(f"text must be str, not {type(text).__name__}")
        self._operations.write(path, Body(text.encode(encoding, errors)), WriteOptions())
        return len(text)

    def tee(
        self,
        path: RemotePath,
        data: Data,
        *,
        mode: int | None = None,
        parents: bool = False,
        replication: str | int | None = None,
        exclusive: bool = False,
        if_match: str | None = None,
        uid: int | None = None,
        gid: int | None = None,
        moved: Sent | None = None,
    ) -> FileInfo:
        """Make `data`, bytes or a binary file, the content of a file: at once, or not at all.

        `mode`: permission bits; `uid`, `gid`: the owner (default: root, or whose the file is that is replaced);
        `parents`: make missing directories; `replication`: `all` or a number of copies; `exclusive`: raise
        FileExistsError where there is a file; `if_match`: the ETag that the present content must have, else
        FileExistsError. A file is streamed from its position on, in resumable parts if it is large. `moved`: as for
        `checksum`, possibly from another thread; negative if bytes have to be sent again.
        The answer's `replicas` tells how many datanodes hold the content; None where a first answer was lost.
        """
        options = WriteOptions(
            mode=mode,
            parents=parents,
            replication=None if replication is None else str(replication),
            exclusive=exclusive,
            if_match=if_match,
            uid=uid,
            gid=gid,
        )
        return self._operations.write(path, Body(data, moved), options)

    def append(self, path: RemotePath, data: Data) -> None:
        """Add `data`, bytes or a binary file, to the end of a file, atomically; a missing one is made."""
        file_objects.append_or_create(self._operations, path, Body(data))

    def truncate(self, path: RemotePath, size: int) -> FileInfo:
        """Cut a file off at `size` bytes, or lengthen it with zeros."""
        return self._operations.truncate(path, size)

    @overload
    def open(self, path: RemotePath, mode: BinaryMode) -> IO[bytes]: ...
    @overload
    def open(
        self,
        path: RemotePath,
        mode: TextMode = "r",
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> IO[str]: ...
    @overload
    def open(
        self,
        path: RemotePath,
        mode: str,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> IO[Any]: ...
    def open(
        self,
        path: RemotePath,
        mode: str = "r",
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> IO[Any]:
        """`open()` for a file of the cluster: r, w, x or a, with b or as text (UTF-8 by default).

        A file being read can seek, and stays the version that it was when opened: other content raises
        OSError(ESTALE). What is written appears at close, all at once; after an exception inside `with`,
        or without a close, nothing has changed. After a write that failed nothing is sent either: all that follows
        raises its error, `close` too. With `+` a file is both read and written, in a temporary copy that is sent at
        close where it was changed; `r+` raises OSError(ESTALE) then if the file has other content by now.
        """
        return file_objects.open_file(self._operations, path, mode, encoding, errors, newline)

    def put(
        self,
        local: LocalPath,
        path: RemotePath,
        progress: Progress | None = None,
        *,
        skip_equal: bool = False,
        preserve: bool = False,
        archive: bool = False,
    ) -> None:
        """Upload a local file, or a directory with all that is in it; times are kept.

        What is put belongs to the user of this process. A directory's modes are kept, a single file's are its
        permissions less the umask. `preserve`: as cp -p, its modes too, and for root the owners. `archive`: also
        keep owners, hard links, extended attributes and special files. Holes always stay holes.

        A file goes into `path` where that is a directory; a directory becomes `path`, or is merged into it.
        Each file appears at once; symbolic links stay links; without `archive`, special files raise
        OSError(EOPNOTSUPP). `progress(bytes_done, bytes_total, path)` is called after each piece, for the
        whole call. `skip_equal` leaves out files of equal size and time. The first error ends the call.
        """
        source = local_path(local)
        remote = remote_paths.to_bytes(path)
        is_directory = Path(source).is_dir()
        if not is_directory:
            remote = remote_paths.to_bytes(self._into(Path(source).name, remote))
        options = TransferOptions(
            follow_sources=True,
            skip_equal=skip_equal,
            progress=progress,
            keep_modes=preserve or is_directory,
            keep_owners=preserve,
            archive=archive,
        )
        self.upload([(source, remote)], options)

    def get(
        self,
        path: RemotePath,
        local: LocalPath,
        progress: Progress | None = None,
        *,
        skip_equal: bool = False,
        archive: bool = False,
    ) -> None:
        """Download a file, or a directory with all that is in it; as `put` does, the other way.

        Each file appears at once. A large download that broke off is taken up again by the next call.
        """
        remote = remote_paths.to_bytes(path)
        destination = local_path(local)
        if Path(destination).is_dir() and not self._operations.attributes(path).is_dir:
            name = remote_paths.last_name(path)
            remote_paths.check_local_name(name)
            destination = str(Path(destination) / os.fsdecode(name))
        options = TransferOptions(follow_sources=True, skip_equal=skip_equal, progress=progress, archive=archive)
        self.download([(remote, destination)], options)

    def upload(self, pairs: builtins.list[tuple[str, bytes]], options: TransferOptions) -> Summary:
        """Upload each (local path, exact remote path)."""
        sides = [(LocalSide(local, hides_parts=False), self._side(remote, options)) for local, remote in pairs]
        return copy_trees(sides, options)

    def download(self, pairs: builtins.list[tuple[bytes, str]], options: TransferOptions) -> Summary:
        """Download each (remote path, exact local path)."""
        return copy_trees([(self._side(remote, options), LocalSide(local)) for remote, local in pairs], options)

    def copy_within(self, src: RemotePath, dst: RemotePath, options: TransferOptions) -> Summary:
        """Copy `src` to exactly `dst`. Raises OSError(EINVAL) if `dst` is in `src`."""
        check_not_inside(remote_paths.to_bytes(src), remote_paths.to_bytes(dst))
        return copy_trees([(self._side(src, options), self._side(dst, options))], options)

    def _side(self, path: RemotePath, options: TransferOptions) -> RemoteSide:
        return RemoteSide(self.transport, os.fsdecode(remote_paths.to_bytes(path)), lists_xattrs=options.archive)

    def rename(self, src: RemotePath, dst: RemotePath, replace: bool = True) -> FileInfo:
        """rename(2), atomic: `src` becomes exactly `dst`, as os.rename has it; see `mv` for into a directory."""
        return self._operations.rename(src, dst, replace=replace)

    def copy(self, src: RemotePath, dst: RemotePath, moved: Sent | None = None) -> FileInfo:
        """Copy a file to exactly `dst`, a new one or one that is replaced. Raises IsADirectoryError. Bytes move only
        from and to exports: then `moved` is called as by `checksum`."""
        return copy_file(self._operations, src, dst, moved)

    def copy_tree(
        self,
        src: RemotePath,
        dst: RemotePath,
        on_error: Callable[[OSError], None] = raise_error,
        on_file: Callable[[str, int], None] = pass_over,
        *,
        jobs: int = JOBS,
        rate_bytes_s: int | None = None,
        archive: bool = False,
    ) -> None:
        """Copy what is at `src` to exactly `dst`; `on_error` is called for what failed, before going on, and
        `on_file(path, size)` for each file that was copied. The others are as in TransferOptions."""
        options = TransferOptions(
            jobs=jobs, rate_bytes_s=rate_bytes_s, on_error=on_error, on_file=on_file, archive=archive, keep_times=False
        )
        self.copy_within(src, dst, options)

    # Watching

    def watch(self, path: RemotePath = "/", after: str | None = None) -> Watch:
        """What changes at `path` and below it from now on, or behind the position `after`, as events that are waited
        for; `path` need not be there yet. A lost connection is taken up again where it broke off."""
        return Watch(self.transport, path, after).begin()

    # Searching

    def walk(
        self,
        path: RemotePath = "/",
        topdown: bool = True,
        onerror: Callable[[OSError], object] | None = None,
        followlinks: bool = False,
    ) -> Iterator[tuple[str, builtins.list[str], builtins.list[str]]]:
        """`os.walk` for the cluster: (path, directories, files) for `path` and every directory below."""
        return walking.walk(self._operations, path, topdown, onerror, followlinks)

    def glob(
        self, pattern: str, recursive: bool = False, include_hidden: bool = False, prefer_names: bool = False
    ) -> builtins.list[str]:
        """`glob.glob` for the cluster: the paths that match; `**` with `recursive`. Relative to the root.

        `prefer_names`: where there is a file called `a[1]`, that one alone matches `a[1]`.
        """
        return walking.glob(self._operations, pattern, recursive, include_hidden, prefer_names)

    def _into(self, source: RemotePath, destination: RemotePath) -> str | bytes:
        """`destination`, or the place for `source` in it where it is a directory."""
        target = os.fspath(destination)
        try:
            is_dir = self._operations.attributes(destination).is_dir
        except FileNotFoundError:
            is_dir = False
        if not is_dir:
            return target
        name = remote_paths.last_name(source)
        if name in (b"", b".", b".."):
            raise OSError(errno.EINVAL, "the source has no name to have in the directory", os.fspath(source))
        place = remote_paths.join(target, name)
        return place if isinstance(target, bytes) else os.fsdecode(place)
