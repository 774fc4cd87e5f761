"""`HttpNameNode`: the file system API for Python programs. The HTTP requests are in `operations`."""

from __future__ import annotations

import builtins
import errno
import hashlib
import io
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, ClassVar, Literal, Self, overload

from dfslib.client import file_objects, remote_paths
from dfslib.client.administration import Administration
from dfslib.client.bodies import Body, Data, LocalFile, Sent
from dfslib.client.buckets import Buckets
from dfslib.client.content import ContentChanged, RemoteContent
from dfslib.client.copying import check_not_inside, copy_file, rename
from dfslib.client.entry import Entry, Scan
from dfslib.client.offsite import OffsiteJobs
from dfslib.client.operations import AttributeChange, Operations, WriteOptions
from dfslib.client.parallel import Progress
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import ConfigImport, FileInfo
from dfslib.client.retrying import Timing
from dfslib.client.snapshots import Snapshots
from dfslib.client.special_files import Sink, write_all
from dfslib.client.transfers import JOBS, TransferOptions, ignore_file, raise_error
from dfslib.client.transport import Transport
from dfslib.client.users import Users
from dfslib.client.volumes import Volumes
from dfslib.client.walking import OnError, Walker
from dfslib.runtime.shown_token import TokenSource

if TYPE_CHECKING:
    import requests

    from dfslib.client.checking import Checker
    from dfslib.client.s3_import.report import ImportProblem, ImportReport
    from dfslib.client.trees.carrying import Summary
    from dfslib.client.watching import Watch

LocalPath = str | os.PathLike[str]
BinaryMode = Literal[
    "rb", "wb", "xb", "ab", "br", "bw", "bx", "ba", "rb+", "wb+", "xb+", "ab+", "r+b", "w+b", "x+b", "a+b"
]
TextMode = Literal["r", "w", "x", "a", "rt", "wt", "xt", "at", "r+", "w+", "x+", "a+"]

_READ_AGAIN_MAX = 10
"""How often `cat` restarts if the file is replaced while it is being read."""


class HttpNameNode(Administration, OffsiteJobs, Buckets, Snapshots, Users, Volumes):
    """A client for the DFS cluster whose namenode is at `url`.

    Paths are strings, bytes or path objects; the leading slash is optional, and strings are encoded with `os.fsencode`.
    An `Entry` from `ls` stands for its full path. Passing an `Entry` as a local path, or an `os.DirEntry` as a DFS
    path, raises TypeError. A path that begins with `..` raises OSError(EINVAL).

    Methods raise the same OSError as for a local file (FileNotFoundError, IsADirectoryError and so on, with `filename`
    set), PermissionError if a token is required, and ConnectionError if the cluster does not respond. Network failures
    are retried for up to `timeout_s` seconds. Changes carry a request id, so a retry never applies them twice.

    The client is thread-safe, fork-safe and picklable, and is a context manager. Without `session` it ignores proxy
    variables such as `http_proxy`.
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
        """Create a client. Does not connect yet. Raises ValueError for an invalid URL or token.

        - `url`: such as http://host:8180/ or host:8180. Of several comma-separated URLs, the first that responds is
          used.
        - `token`: a token, or a function that returns one. Default: DFS_TOKEN, or the file named by DFS_TOKEN_FILE.
        - `session`: a `requests.Session` whose adapters, proxies, certificates, headers and hooks are used. `close`
          leaves it open.
        """
        super().__init__(self.transport_kind(url, timeout_s, timing, token=token, session=session))
        self.operations = Operations(self.transport)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.url!r})"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close idle connections. The client stays usable."""
        self.transport.close()

    @property
    def url(self) -> str:
        """The URL of the namenode currently in use."""
        return self.transport.url

    # The cluster

    def checker(self) -> Checker:
        """Return a `Checker`, which verifies files by reading all their replicas."""
        from dfslib.client.checking import Checker  # imported on demand, for a fast start

        return Checker(self.operations)

    def export_config(self, file: LocalFile, snapshot: str | None = None, *, force: bool = False) -> None:
        """Save the users, keys, buckets, quotas and all else that a copy of the files lacks, as JSON with secrets.

        It describes the files as they are now, or in a `snapshot` of `/`. `file` is a binary file, or a path at which a
        private file appears once it is complete. Raises FileExistsError if the path exists, unless `force`.
        """
        from dfslib.client.config_files import export

        export(self.transport, file, snapshot, force=force)

    def import_config(self, file: LocalFile, stage: str | None = None) -> ConfigImport:
        """Add what the cluster lacks of a file from `export_config`. Repeating it is harmless.

        The `stage` "before" only prepares an empty tree for the files. The default, "after", needs them in place.
        Raises OSError(EINVAL) for a file that is not valid, and FileExistsError if a user's or group's name or id is
        taken; nothing has changed then.
        """
        from dfslib.client.config_files import load

        return load(self.transport, file, stage)

    def import_s3(
        self, url: str, buckets: str | Iterable[str] | Mapping[str, str] = (), *, access_key: str | None = None,
        secret_key: str | None = None, region: str | None = None, gateway: str | None = None, check: bool = False,
        quick: bool = False, delete: bool = False, merge: bool = False, decrypt: bool = False, jobs: int = JOBS,
        rate_bytes_s: int | None = None, progress: Progress | None = None,
        on_problem: Callable[[ImportProblem], None] | None = None,
    ) -> ImportReport:  # fmt: skip
        """Copy `buckets`, or all, from the S3 server at `url`, with versions and settings. Needs `dfs[import]`.

        Calling it again resumes and catches up. If something was not carried over, it raises ImportIncomplete at the
        end, unless `on_problem` has received that.

        - `buckets`: names, or a mapping to their names in DFS.
        - `access_key`, `secret_key`: the source's key. Default: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
        - `gateway`: the URL of this cluster's S3 gateway, if it is not on the namenode's host.
        - `check`: change nothing, and compare every byte.
        - `quick`: do not look for changed tags, locks and headers of the versions that DFS has.
        - `delete`: delete the objects and versions that only DFS has.
        - `merge`: accept a bucket that has other objects or rules.
        - `decrypt`: store encrypted objects although the cluster's disks are not declared to be encrypted.
        - `progress`: called with the bytes done, the bytes found so far and the key, for each bucket in turn.
        """
        from importlib.util import find_spec

        if find_spec("boto3") is None:
            raise OSError(errno.ENOPKG, "import_s3 needs boto3, which is not installed: pip install 'dfs[import]'")
        from dfslib.client.s3_import.buckets import import_buckets  # boto3 takes 0.2 s to import
        from dfslib.client.s3_import.report import ImportOptions, SourceKey

        options = ImportOptions(check, quick, delete, merge, decrypt, jobs, rate_bytes_s, progress, on_problem)
        return import_buckets(self, url, SourceKey(access_key, secret_key, region), buckets, gateway, options)

    # Attributes and names

    def ls(self, path: RemotePath = "/") -> list[Entry]:
        """Return a directory's entries with their attributes, sorted by name.

        `str(entry)` is the name. Passed to a method as a path, an entry means `entry.path`. Raises NotADirectoryError
        for a file.
        """
        return list(self.operations.entries(path))

    def scandir(self, path: RemotePath = "/", begin: str = "") -> Scan:
        """Iterate over a directory like `os.scandir`, fetching entries as needed.

        Entries are sorted by the bytes of their names, and start at the first name that is at least `begin`.
        """
        return Scan(self.operations.entries(path, begin))

    def stat(self, path: RemotePath) -> FileInfo:
        """Return a file's attributes, following symbolic links."""
        return self.operations.attributes(path)

    def lstat(self, path: RemotePath) -> FileInfo:
        """Return a file's attributes, without following a final symbolic link."""
        return self.operations.attributes(path, follow=False)

    def exists(self, path: RemotePath) -> bool:
        """Return whether `path` exists (False for a broken link). Other errors, such as an outage, are raised."""
        return self.operations.find(path) is not None

    def isdir(self, path: RemotePath) -> bool:
        """Return whether `path` is a directory or a link to one. Raises if that cannot be determined."""
        info = self.operations.find(path)
        return info is not None and info.is_dir

    def isfile(self, path: RemotePath) -> bool:
        """Return whether `path` is a regular file or a link to one. Raises if that cannot be determined."""
        info = self.operations.find(path)
        return info is not None and info.is_file

    def makedirs(self, path: RemotePath, mode: int | None = None, exist_ok: bool = False) -> None:
        """Create a directory and any missing parents. Raises FileExistsError if it exists, unless `exist_ok`."""
        if not self.operations.make_directory(path, mode=mode, parents=True) and not exist_ok:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), remote_paths.given(path))

    def mkdir(self, path: RemotePath, parents: bool = False, mode: int | None = None) -> None:
        """Create a directory. With `parents`, also create missing parents and accept an existing directory.

        Raises FileExistsError or FileNotFoundError.
        """
        self.operations.make_directory(path, mode=mode, parents=parents)

    def rmdir(self, path: RemotePath, force: bool = False) -> None:
        """Remove an empty directory or, with `force`, a directory and its contents.

        Raises NotADirectoryError, or OSError(ENOTEMPTY) without `force`.
        """
        if not self.operations.attributes(path, follow=False).is_dir:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), remote_paths.given(path))
        self.operations.delete(path, recursive=force)

    def rm(self, path: RemotePath, recursive: bool = False) -> None:
        """Remove a file or a symbolic link or, with `recursive`, a directory and its contents.

        Raises IsADirectoryError for a directory without `recursive`.
        """
        if not recursive and self.operations.attributes(path, follow=False).is_dir:
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), remote_paths.given(path))
        self.operations.delete(path, recursive=recursive)

    def unlink(self, path: RemotePath, missing_ok: bool = False, if_match: str = "") -> None:
        """Remove a file or a symbolic link. Raises IsADirectoryError, or FileNotFoundError unless `missing_ok`.

        With `if_match`, remove the file only if it has that ETag; otherwise raise FileExistsError.
        """
        try:
            if if_match:
                self.operations.delete(path, if_match=if_match)
            else:
                self.rm(path)
        except FileNotFoundError:
            if not missing_ok:
                raise

    def cp(self, src: RemotePath, dst: RemotePath, *, archive: bool = False) -> None:
        """Copy a file or a directory tree within the cluster, without moving data.

        If `dst` is a directory, copy into it, like cp(1). An existing file is replaced. If `src` is a symbolic link to
        a file, it is followed; links inside a tree stay links. `archive` also keeps times, hard links, extended
        attributes and special files, and follows no link.
        """
        destination = self._into(src, dst)
        if archive:
            self.copy_tree(src, destination, archive=True)
            return
        try:
            copy_file(self.operations, src, destination)
        except IsADirectoryError:
            self.copy_tree(src, destination)

    def mv(self, src: RemotePath, dst: RemotePath, replace: bool = True) -> FileInfo:
        """Rename `src` atomically. If `dst` is a directory, move it there, like mv(1).

        An existing file is replaced, or raises FileExistsError if `replace` is false.
        """
        return rename(self.operations, src, self._into(src, dst), replace=replace)

    def ln(self, src: RemotePath, dst: RemotePath) -> FileInfo:
        """Create `dst` as a hard link to the file `src`. Raises FileExistsError."""
        return self.operations.link(src, dst)

    def symlink(self, target: RemotePath, path: RemotePath) -> FileInfo:
        """Make `path` a symbolic link to `target`, as os.symlink does. Raises FileExistsError."""
        return self.operations.symlink(target, path)

    def readlink(self, path: RemotePath) -> str:
        """Return the target of a symbolic link. Raises OSError(EINVAL) if `path` is not a link."""
        info = self.operations.attributes(path, follow=False)
        if not info.is_symlink:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), remote_paths.given(path))
        return info.target

    def touch(self, path: RemotePath) -> FileInfo:
        """Create an empty file, or set an existing file's times to now."""
        return self.operations.touch(path)

    def chmod(self, path: RemotePath, mode: int, follow_symlinks: bool = True) -> FileInfo:
        """Set the permission bits (07777)."""
        return self.operations.set_attributes(path, AttributeChange(mode=mode), follow=follow_symlinks)

    def chown(self, path: RemotePath, uid: int, gid: int, follow_symlinks: bool = True) -> FileInfo:
        """Set the numeric owner and group. -1 leaves a value unchanged."""
        change = AttributeChange(uid=None if uid == -1 else uid, gid=None if gid == -1 else gid)
        return self.operations.set_attributes(path, change, follow=follow_symlinks)

    def utime(
        self,
        path: RemotePath,
        times: tuple[float, float] | None = None,
        *,
        ns: tuple[int, int] | None = None,
        follow_symlinks: bool = True,
    ) -> FileInfo:
        """Set the access and modification times to `times` (seconds), `ns` (nanoseconds) or, by default, now."""
        if times is not None and ns is not None:
            raise ValueError("utime: you may specify either 'times' or 'ns' but not both")
        if times is not None:
            ns = (round(times[0] * 1e9), round(times[1] * 1e9))
        atime_ns, mtime_ns = ns or (time.time_ns(),) * 2
        change = AttributeChange(atime_ns=atime_ns, mtime_ns=mtime_ns)
        try:
            return self.operations.set_attributes(path, change, follow=follow_symlinks)
        except PermissionError:
            if ns is not None or self.operations.attributes(path, follow=follow_symlinks).is_symlink:
                raise
            return self.operations.touch(path)  # write permission is enough to set the times to now

    def getxattr(self, path: RemotePath, name: str) -> bytes:
        """Return the value of an extended attribute. Raises OSError(ENODATA) if it does not exist."""
        value = self.operations.extended_attributes(path).get(name)
        if value is None:
            raise OSError(errno.ENODATA, os.strerror(errno.ENODATA), remote_paths.given(path))
        return value

    def setxattr(
        self, path: RemotePath, name: str, value: bytes, *, create: bool = False, replace: bool = False
    ) -> None:
        """Set an extended attribute. With `create` it must not exist yet; with `replace` it must exist."""
        self.operations.set_extended_attribute(path, name, value, create=create, replace=replace)

    def listxattr(self, path: RemotePath) -> list[str]:
        """Return the sorted names of a file's extended attributes."""
        return sorted(self.operations.extended_attributes(path))

    def removexattr(self, path: RemotePath, name: str) -> None:
        """Remove an extended attribute. Raises OSError(ENODATA) if it does not exist."""
        self.operations.remove_extended_attribute(path, name)

    # Content

    @overload
    def cat(self, path: RemotePath, file: None = None, *, start: int = 0, end: int | None = None) -> bytes: ...
    @overload
    def cat(self, path: RemotePath, file: Sink, *, start: int = 0, end: int | None = None) -> int: ...
    def cat(self, path: RemotePath, file: Sink | None = None, *, start: int = 0, end: int | None = None) -> bytes | int:
        """Return a file's content, sliced like `content[start:end]`. With `file`, stream it there and return the size.

        The bytes always come from one version. Raises OSError(ESTALE) if the content changes while `file` is being
        written.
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
            info = self.operations.attributes(path)
            etag = info.etag
            start, end, _ = slice(start, end).indices(info.size)
        content = RemoteContent(self.transport, path, etag)
        if end is not None and end <= start:
            content.locate()
            return iter(())
        return content.pieces(start, end)

    def read_many(self, paths: Iterable[RemotePath]) -> Iterator[tuple[RemotePath, bytes]]:
        """Yield each path with its content, in order. Reads many small files with few requests."""
        if isinstance(paths, str | bytes | os.PathLike):
            raise TypeError("paths must be an iterable of paths, not a single path")
        from dfslib.client.batches import read_many  # imported on demand: tarfile is slow to load

        return read_many(self.transport, paths)

    def checksum(self, path: RemotePath, algorithm: str = "sha256", moved: Sent | None = None) -> str:
        """Read a file and return its hex digest, using the `hashlib` algorithm of the given name.

        `moved` is called with the size of each chunk, and may block to limit the rate.
        """
        digest = hashlib.new(algorithm, usedforsecurity=False)
        for piece in self._pieces(path, 0, None):
            digest.update(piece)
            if moved is not None:
                moved(len(piece))
        return digest.hexdigest()

    def read_bytes(self, path: RemotePath) -> bytes:
        """Return the content of a file."""
        return self._read_whole(path)

    def read_text(self, path: RemotePath, encoding: str = "utf-8", errors: str = "strict") -> str:
        """Return the content of a file as text, with universal newlines."""
        return io.TextIOWrapper(io.BytesIO(self._read_whole(path)), encoding, errors).read()

    def write_bytes(self, path: RemotePath, data: bytes) -> int:
        """Atomically create or replace a file with `data`. Return the number of bytes."""
        view = memoryview(data)
        self.operations.write(path, Body(view), WriteOptions())
        return view.nbytes

    def write_text(self, path: RemotePath, text: str, encoding: str = "utf-8", errors: str = "strict") -> int:
        """Atomically create or replace a file with `text`. Return the number of characters."""
        if not isinstance(text, str):
            raise TypeError(f"text must be str, not {type(text).__name__}")
        self.operations.write(path, Body(text.encode(encoding, errors)), WriteOptions())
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
        """Atomically create or replace a file with `data`, which is bytes or a binary file.

        A file is streamed from its current position, in resumable parts if it is large. The result's `replicas` is the
        number of datanodes that hold the content, or None if the first response was lost and the request retried.

        - `mode`: permission bits.
        - `uid`, `gid`: the owner. Default: root, or the owner of the replaced file.
        - `parents`: create missing directories.
        - `replication`: `all` or a number of replicas.
        - `exclusive`: raise FileExistsError if the file exists.
        - `if_match`: raise FileExistsError unless the current content has this ETag.
        - `moved`: called with the size of each chunk sent, possibly from another thread; negative if bytes must be
          resent.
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
        return self.operations.write(path, Body(data, moved), options)

    def append(self, path: RemotePath, data: Data) -> None:
        """Atomically append `data` (bytes or a binary file) to a file, creating the file if it is missing."""
        file_objects.append_or_create(self.operations, path, Body(data))

    def truncate(self, path: RemotePath, size: int) -> FileInfo:
        """Set a file's length to `size` bytes, truncating it or extending it with zeros."""
        return self.operations.truncate(path, size)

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
        """Open a file like `open()`, in mode r, w, x or a, as binary or as text (UTF-8 by default).

        A reader can seek and reads one version of the file; it raises OSError(ESTALE) if the content changes. Written
        data appears atomically at close. The file is left unchanged after an exception inside `with`, or after a failed
        write, whose error every later call raises again, including `close`. A file that is never closed is stored when
        it is garbage-collected or at exit, unless the program ends with an uncaught exception.

        With `+`, reads and writes use a temporary copy, which is uploaded at close if it was modified. `r+` then raises
        OSError(ESTALE) if the remote file changed meanwhile.
        """
        return file_objects.open_file(self.operations, path, mode, encoding, errors, newline)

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
        """Upload a local file or directory tree, keeping modification times and holes.

        Uploaded files belong to this process's user. A tree keeps its modes; a single file gets its permissions less
        the umask. `preserve` keeps modes and, for root, owners, like `cp -p`. `archive` also keeps owners, hard links,
        extended attributes and special files.

        If `path` is a directory, a file is put into it and a tree is merged with it. Each file appears atomically, and
        symbolic links stay links. Without `archive`, special files raise OSError(EOPNOTSUPP). `progress(bytes_done,
        bytes_total, path)` is called after each chunk, with the totals of the whole call. `skip_equal` skips files with
        the same size and time on both sides. The first error ends the call.
        """
        source = os.fspath(local)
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
        """Download a file or directory tree. The options are those of `put`.

        Each file appears atomically. The next call resumes a large download that was interrupted.
        """
        remote = remote_paths.to_bytes(path)
        destination = os.fspath(local)
        if Path(destination).is_dir() and not self.operations.attributes(path).is_dir:
            name = remote_paths.last_name(path)
            remote_paths.check_local_name(name)
            destination = str(Path(destination) / os.fsdecode(name))
        options = TransferOptions(follow_sources=True, skip_equal=skip_equal, progress=progress, archive=archive)
        self.download([(remote, destination)], options)

    def upload(self, pairs: builtins.list[tuple[str, bytes]], options: TransferOptions) -> Summary:
        """Upload files or trees. Each pair is a local source and the full DFS path of its copy."""
        return self._copy_trees(
            [(os.fsdecode(local), remote_paths.to_bytes(remote)) for local, remote in pairs], options
        )

    def download(self, pairs: builtins.list[tuple[bytes, str]], options: TransferOptions) -> Summary:
        """Download files or trees. Each pair is a DFS source and the full local path of its copy."""
        return self._copy_trees(
            [(remote_paths.to_bytes(remote), os.fsdecode(local)) for remote, local in pairs], options
        )

    def copy_within(self, src: RemotePath, dst: RemotePath, options: TransferOptions) -> Summary:
        """Copy a file or tree within DFS to the full path `dst`. Raises OSError(EINVAL) if that is inside `src`."""
        pair = remote_paths.to_bytes(src), remote_paths.to_bytes(dst)
        check_not_inside(*pair)
        return self._copy_trees([pair], options)

    def _copy_trees(self, pairs: Iterable[tuple[str | bytes, str | bytes]], options: TransferOptions) -> Summary:
        """Copy each source to its destination. A string is a local path, and bytes are a path in DFS."""
        from dfslib.client.trees.copier import copy_trees  # imported on demand, for a fast start
        from dfslib.client.trees.local_side import LocalSide
        from dfslib.client.trees.remote_side import RemoteSide

        def side(path: str | bytes) -> LocalSide | RemoteSide:
            if isinstance(path, str):
                return LocalSide(path)
            return RemoteSide(self.transport, os.fsdecode(path), lists_xattrs=options.archive)

        return copy_trees([(side(source), side(destination)) for source, destination in pairs], options)

    def rename(self, src: RemotePath, dst: RemotePath, replace: bool = True) -> FileInfo:
        """Atomically rename `src` to exactly `dst`, like `os.rename`. Use `mv` to move into a directory."""
        return self.operations.rename(src, dst, replace=replace)

    def copy(self, src: RemotePath, dst: RemotePath, moved: Sent | None = None) -> FileInfo:
        """Copy a file to exactly `dst`, replacing any file there. Raises IsADirectoryError.

        Data is transferred only from and to exports; `moved` is then called with the size of each chunk.
        """
        return copy_file(self.operations, src, dst, moved)

    def copy_tree(
        self,
        src: RemotePath,
        dst: RemotePath,
        on_error: Callable[[OSError], None] = raise_error,
        on_file: Callable[[str, int], None] = ignore_file,
        *,
        jobs: int = JOBS,
        rate_bytes_s: int | None = None,
        archive: bool = False,
    ) -> None:
        """Copy the tree at `src` to exactly `dst`, within the cluster.

        `on_error` is called for each failure, and the copy continues if it returns. `on_file(path, size)` is called for
        each copied file. See `TransferOptions` for the other arguments.
        """
        options = TransferOptions(
            jobs=jobs, rate_bytes_s=rate_bytes_s, on_error=on_error, on_file=on_file, archive=archive, keep_times=False
        )
        self.copy_within(src, dst, options)

    # Watching

    def watch(self, path: RemotePath = "/", after: str | None = None) -> Watch:
        """Return a blocking iterator over changes at and below `path`, starting now or after the position `after`.

        `path` need not exist yet. If the connection is lost, the watch reconnects and resumes where it stopped.
        """
        from dfslib.client.watching import Watch  # imported on demand, for a fast start

        return Watch(self.transport, path, after).begin()

    # Searching

    def walk(
        self, path: RemotePath = "/", topdown: bool = True, onerror: OnError | None = None, followlinks: bool = False
    ) -> Iterator[tuple[str, builtins.list[str], builtins.list[str]]]:
        """Yield (path, directories, files) for `path` and every directory below it, like `os.walk`.

        Unlike that, it raises for a directory that exists but cannot be listed, unless `onerror` is given.
        """
        walker = Walker(self.operations, onerror, follow_links=followlinks)
        top = walker.find(os.fsdecode(remote_paths.to_bytes(path)))
        for directory, entries in walker.listings(top, top_down=topdown) if top else ():
            below = {one.name: one for one in entries if walker.target(one).is_dir}
            names = list(below)
            yield directory.path, names, [one.name for one in entries if one.name not in below]
            entries[:] = [below[name] for name in names if name in below]

    def glob(
        self,
        pattern: str,
        recursive: bool = False,
        include_hidden: bool = False,
        prefer_names: bool = False,
        *,
        onerror: OnError | None = None,
    ) -> builtins.list[str]:
        """Return the paths that match `pattern`, relative to the root, like `glob.glob`. `**` needs `recursive`.

        With `prefer_names`, an existing name such as `a[1]` matches only itself. Errors are treated as in `walk`.
        """
        from dfslib.client.globbing import Glob  # imported on demand, for a fast start

        search = Glob(self.operations, onerror, recursive, include_hidden, prefer_names)
        return [found.path for found in search.matches(pattern)]

    def _into(self, source: RemotePath, destination: RemotePath) -> str | bytes:
        """Return the target path of a copy or move: `destination` itself or, if that is a directory, the source's name
        in it.
        """
        target = remote_paths.given(destination)
        try:
            is_dir = self.operations.attributes(destination).is_dir
        except FileNotFoundError:
            is_dir = False
        if not is_dir:
            return target
        name = remote_paths.last_name(source)
        if name in (b"", b".", b".."):
            raise OSError(
                errno.EINVAL, "the source has no file name: give the full target path", remote_paths.given(source)
            )
        place = remote_paths.join(target, name)
        return place if isinstance(target, bytes) else os.fsdecode(place)
