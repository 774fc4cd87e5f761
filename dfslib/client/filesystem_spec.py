"""`dfs://HOST:PORT/PATH` for fsspec, and so for pandas, pyarrow, dask and whatever else takes its URLs.

fsspec finds it by the entry point in pyproject.toml. Its interface: https://filesystem-spec.readthedocs.io/en/latest/developer.html
"""

from __future__ import annotations

import datetime
import errno
import glob
import os
import posixpath
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any, ClassVar
from urllib.parse import urlsplit

from fsspec import AbstractFileSystem
from fsspec.callbacks import Callback, NoOpCallback
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.implementations.local import LocalFileSystem, make_path_posix
from fsspec.utils import infer_storage_options, stringify_path

from dfslib.client.copying import check_not_inside
from dfslib.client.file_objects import BinaryReader, RemoteTextWriter, TextReader, writer_of
from dfslib.client.fsspec_files import DfsReader, DfsWriter
from dfslib.client.fsspec_transfers import Transfers, looks_like_pattern, transfer_pairs
from dfslib.client.globbing import Glob
from dfslib.client.namenode import HttpNameNode
from dfslib.client.remote_paths import URL, ClusterPath, require_no_url
from dfslib.client.results import FileInfo
from dfslib.client.transfers import TransferOptions, raise_error
from dfslib.client.trees.moving import move
from dfslib.client.trees.remote_side import RemoteSide
from dfslib.client.walking import ANY_DEPTH, Found, Walker
from dfslib.server_urls import DEFAULT_PORT, full_urls, server_url

Details = dict[str, Any]
OnError = str | Callable[[OSError], object] | None
_SMALL_BYTES = 1 << 20


class DfsFileSystem(AbstractFileSystem):  # type: ignore[misc]  # it has no types
    """The fsspec file system for DFS. Written files appear atomically at close. Errors match those of local files."""

    protocol: ClassVar[str] = "dfs"
    root_marker: ClassVar[str] = "/"

    def __init__(
        self,
        host: str = "localhost",
        port: int = DEFAULT_PORT,
        token: str | None = None,
        tls: bool = False,
        **options: Any,
    ) -> None:
        """Create a file system. Libraries such as pandas pass these arguments from `storage_options`.

        `host` may list the namenodes of a group, as `a:8180,b:8180`. `token` is as for `HttpNameNode`. `tls` selects
        HTTPS.
        """
        if "url" in options:  # fsspec ignores unknown options, so this would use another cluster
            raise TypeError("DfsFileSystem takes no url: pass host, port and tls")
        super().__init__(host=host, port=port, **options)
        scheme = "https" if tls else "http"
        several = [f"{scheme}://{place}/" for place in host.split(",")] if "," in host else []
        self._dfs = HttpNameNode(",".join(several) or server_url(host, port, scheme), token=token)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        text = str(_plain(path))
        if text.startswith("dfs://"):
            text = "/" + text[len("dfs://") :].partition("/")[2]
        require_no_url(text)
        return "/" + text.strip("/")

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, Any]:
        place = path.removeprefix("dfs://").partition("/")[0]
        if "," in place and path.startswith("dfs://"):
            return {"host": place}
        found = infer_storage_options(path)
        return {name: found[name] for name in ("host", "port") if found.get(name)}

    # Listing

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        about = self.info(path)
        if about["type"] != "directory":
            return [about if detail else about["name"]]
        entries = self._dfs.ls(about["name"])
        return [self._described(Found(entry.path, entry.info)) if detail else entry.path for entry in entries]

    def info(self, path: str, **_: Any) -> Details:
        path = self._strip_protocol(path)
        info = self._dfs.lstat(path)
        return _details(path, info, self._dfs.stat(path) if info.is_symlink else info)

    def _described(self, found: Found) -> Details:
        """Describe a directory entry. A symlink has its target's type and size; a broken one has the type `other`."""
        return _details(found.path, found.info, Walker(self._dfs.operations).target(found))

    # fsspec's versions of these tests answer False for every error, even if the cluster is unreachable.

    def exists(self, path: str, **_: Any) -> bool:
        return self._dfs.exists(self._strip_protocol(path))

    def isdir(self, path: str) -> bool:
        return self._dfs.isdir(self._strip_protocol(path))

    def isfile(self, path: str) -> bool:
        return self._dfs.isfile(self._strip_protocol(path))

    def lexists(self, path: str, **_: Any) -> bool:
        return self._dfs.operations.find(self._strip_protocol(path), follow=False) is not None

    def walk(
        self,
        path: str,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: OnError = None,
        detail: bool = False,
        follow_links: bool = False,
        **_: Any,
    ) -> Iterator[tuple[str, Any, Any]]:
        """Walk a tree. Unlike fsspec's version, raise if a directory exists but cannot be listed, unless `on_error` is
        "omit" or a function. A symlink to a directory counts as a file, unless `follow_links` (cycles excepted)."""
        walker = Walker(self._dfs.operations, _handler(on_error), _depth(maxdepth), follow_links)
        if (top := walker.find(self._strip_protocol(path))) is None:
            return
        if not top.info.is_dir:
            yield (top.path, {}, {"": self.info(top.path)}) if detail else (top.path, [], [""])
            return
        for directory, entries in walker.listings(top, top_down=topdown):
            below = {one.name: one for one in entries if walker.is_subdirectory(one)}
            groups = below.values(), [one for one in entries if one.name not in below]
            directories, files = (
                {one.name: self._described(one) for one in group} if detail else [one.name for one in group]
                for group in groups
            )
            yield directory.path, directories, files
            entries[:] = [below[name] for name in directories if name in below]

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **options: Any
    ) -> Any:
        """List the files below `path` recursively.

        Symlinks to directories are followed only if both `withdirs` and `detail` are set, as when pyarrow lists a
        dataset, because only then does the result identify them as links. This keeps `rm(find(path))` inside `path`.
        """
        options.setdefault("follow_links", withdirs and detail)
        return super().find(path, maxdepth=maxdepth, withdirs=withdirs, detail=detail, **options)

    def glob(
        self, path: str, maxdepth: int | None = None, detail: bool = False, withdirs: bool = True,
        on_error: OnError = None, **_: Any,
    ) -> Any:  # fmt: skip
        """Match a pattern. As in a shell, `*` enters symlinks to directories and `**` does not."""
        search = self._search(max_depth=_depth(maxdepth), on_error=_handler(on_error))
        matches = search.matches(self._strip_protocol(path) + "/" * str(path).endswith("/"))
        found = {self._strip_protocol(one.path): one for one in matches if withdirs or not one.info.is_dir}
        names = sorted(found)
        return {name: self._described(found[name]._replace(path=name)) for name in names} if detail else names

    def _search(self, **options: Any) -> Glob:
        return Glob(self._dfs.operations, hidden=True, **options)

    def expand_path(
        self, path: Any, recursive: bool = False, maxdepth: int | None = None, later: Transfers | None = None, **_: Any
    ) -> list[str]:
        """Expand names and glob patterns to a sorted list of paths, for `cat`, `copy` and `get`.

        A path that exists is taken literally, even if it contains glob characters.
        """
        search = self._search(max_depth=_depth(maxdepth))
        found: dict[str, FileInfo | None] = {}
        for one in self._listed(path):
            if not search.is_name(one):
                roots, depth = [Found(match.path, match.info) for match in search.matches(one)], search.max_depth - 1
            elif recursive:
                roots, depth = [Found(one, self._dfs.stat(one))], search.max_depth
            else:
                found[one] = None
                continue
            walker = Walker(self._dfs.operations, max_depth=depth * recursive, follow_links=True)
            found |= {self._strip_protocol(below.path): below.info for root in roots for below in walker.below(root)}
        if not found:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        if later is not None:
            later.listed.update((name, info) for name, info in found.items() if info and not info.is_symlink)
        return sorted(found)

    def _listed(self, paths: Any) -> list[str]:
        return [self._strip_protocol(one) for one in ([paths] if isinstance(paths, str | os.PathLike) else paths)]

    def _require_here(self, *paths: Any) -> None:
        """Raise ValueError for a URL of another file system or cluster, which would be taken for a path in this one."""
        hosts = {urlsplit(url).netloc for url in self._dfs.transport.urls}
        for path in paths:
            if isinstance(path, list):
                self._require_here(*path)
            elif isinstance(path, str) and re.match(URL, path):
                scheme, _, rest = path.partition("://")
                place = rest.partition("/")[0]
                if scheme != self.protocol or (
                    place and hosts.isdisjoint(urlsplit(one).netloc for one in full_urls(place))
                ):
                    raise ValueError(
                        f"this {scheme}:// URL is not in {self._dfs.url}: open it with its own file system"
                    )

    def _selected(self, path: str) -> list[str]:
        """Return the paths that `rm` or `mv` acts on, sorted. Raises FileNotFoundError if there are none."""
        search = self._search(brackets=False, enters_links=False)
        found = [path] if self.lexists(path) else sorted(self._strip_protocol(one.path) for one in search.matches(path))
        if not found:
            hint = " (to use brackets as a pattern, pass fs.glob(pattern))" if "[" in path else ""
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT) + hint, path)
        return found

    # Changing names

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        self._dfs.mkdir(self._strip_protocol(path), parents=create_parents)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        self._dfs.makedirs(self._strip_protocol(path), exist_ok=exist_ok)

    def rmdir(self, path: str) -> None:
        self._dfs.rmdir(self._strip_protocol(path))

    def rm_file(self, path: str) -> None:
        self._dfs.unlink(self._strip_protocol(path))

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Remove names or patterns. Symlinks are removed, never entered."""
        self._require_here(path)
        for found in sorted({found for one in self._listed(path) for found in self._selected(one)}, reverse=True):
            if maxdepth is None or not recursive or not self._dfs.lstat(found).is_dir:
                self._dfs.rm(found, recursive=recursive)
                continue
            for directory, _, files in self.walk(found, maxdepth, topdown=False):
                for name in files:
                    self._dfs.unlink(posixpath.join(directory, name))
                if not self._dfs.ls(directory):
                    self._dfs.rmdir(directory)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> None:
        """Move each source with one atomic rename. A pattern matches directories only with `recursive`."""
        if maxdepth is not None:
            raise ValueError("a tree is moved whole: maxdepth is not supported")
        self._require_here(path1, path2)
        path2 = _plain(path2)
        if isinstance(path1, str | os.PathLike):
            moves = self._moves(_plain(path1), path2, recursive)
        elif isinstance(path2, str):
            sources = [found for one in self._listed(path1) for found in self._selected(one)]
            moves = [(one, posixpath.join(self._strip_protocol(path2), posixpath.basename(one))) for one in sources]
        else:
            moves = list(zip(self._listed(path1), self._listed(path2), strict=True))
        if len({target for _, target in moves}) != len(moves):
            raise ValueError("two sources would move to the same path: give each a different target")
        moves = [(source, target) for source, target in moves if source != target]
        for source, target in moves:
            self._dfs.lstat(source)
            check_not_inside(os.fsencode(source), os.fsencode(target))
        for source, target in moves:
            self._dfs.makedirs(self._parent(target), exist_ok=True)
            a, b = (RemoteSide(self._dfs.transport, path, lists_xattrs=True) for path in (source, target))
            move(a, b, TransferOptions())

    def _moves(self, path1: str, path2: str, recursive: bool) -> list[tuple[str, str]]:
        """Return (old path, new path) for each file that moving the name or glob pattern `path1` to `path2` renames."""
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        found = self._selected(source)
        if found == [source]:
            exact = source == target or (path1.endswith("/") and self.isdir(source))
            into = not exact and (path2.endswith("/") or self.isdir(target))
            return [(source, posixpath.join(target, posixpath.basename(source)) if into else target)]
        matches = {one for one in found if one != source.removesuffix("/**") and (recursive or not self.isdir(one))}
        tops = sorted(one for one in matches if matches.isdisjoint(map(str, PurePosixPath(one).parents)))
        base = posixpath.commonpath([posixpath.dirname(one) for one in tops] or ["/"])
        return [(one, posixpath.join(target, posixpath.relpath(one, base))) for one in tops]

    # Copying

    def cp_file(self, path1: str, path2: str, **_: Any) -> None:
        """Copy within the cluster; no data moves."""
        self._require_here(path1, path2)
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        if self._dfs.stat(source).is_dir:
            self._dfs.makedirs(target, exist_ok=True)
            return
        self._dfs.makedirs(self._parent(target), exist_ok=True)
        self._dfs.copy(source, target)

    def copy(
        self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, *more: Any, **options: Any
    ) -> None:
        self._require_here(path1, path2)
        path1, path2 = _plain(path1), _plain(path2)
        if isinstance(path2, str) and looks_like_pattern(self, path1):
            into = path2.endswith("/") or self.isdir(path2)
            path1, path2 = transfer_pairs(self, path1, path2, into, recursive, maxdepth)
        super().copy(path1, path2, recursive, maxdepth, *more, **options)

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Callback | None = None,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        self._require_here(rpath)
        rpath, lpath = _plain(rpath), _local(lpath)
        if isinstance(lpath, str) and looks_like_pattern(self, rpath):
            into = lpath.endswith(("/", os.sep)) or LocalFileSystem().isdir(lpath)
            rpath, lpath = transfer_pairs(self, rpath, make_path_posix(lpath), into, recursive, maxdepth)
        with self._parallel(callback, options) as later:
            super().get(rpath, lpath, recursive, Callback.as_callback(callback), maxdepth, later=later, **options)

    def get_file(
        self, rpath: str, lpath: Any = None, callback: Callback | None = None, outfile: Any = None,
        later: Transfers | None = None, **options: Any,
    ) -> None:  # fmt: skip
        """Download a file. At a local path it appears atomically, keeps its holes, and is resumed after a failure."""
        progress, lpath = Callback.as_callback(callback), _local(lpath)
        if options or outfile is not None or not isinstance(lpath, str):
            super().get_file(rpath, lpath, progress, outfile, **options)
            return

        def report(done: int, total: int, _: str) -> None:
            if progress.size != total:
                progress.set_size(total)
            progress.relative_update(done - progress.value)

        with Transfers(report) if later is None else nullcontext(later) as transfers:
            transfers.add_download(self._dfs.operations, self._strip_protocol(rpath), lpath)

    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Callback | None = None,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        self._require_here(rpath)
        local, lpath, rpath = LocalFileSystem(), stringify_path(lpath), _plain(rpath)
        if isinstance(rpath, str) and looks_like_pattern(local, lpath):
            into = rpath.endswith("/") or self.isdir(rpath)
            lpath, rpath = transfer_pairs(local, lpath, self._strip_protocol(rpath), into, recursive, maxdepth)
        elif isinstance(rpath, str) and isinstance(lpath, list):
            lpath = [glob.escape(one) if looks_like_pattern(local, one) else one for one in map(stringify_path, lpath)]
        with self._parallel(callback, options) as later:
            super().put(lpath, rpath, recursive, Callback.as_callback(callback), maxdepth, later=later, **options)

    def put_file(
        self, lpath: str, rpath: str, callback: Callback | None = None, mode: str = "overwrite",
        later: Transfers | None = None, **options: Any,
    ) -> None:  # fmt: skip
        """Upload a file. A small one takes one request, instead of the four of fsspec's version."""
        progress, local = Callback.as_callback(callback), Path(lpath)

        def put_small() -> None:
            data = local.read_bytes()
            progress.set_size(len(data))
            self.pipe_file(rpath, data, mode)
            progress.relative_update(len(data))

        is_small = not options and local.is_file() and local.stat().st_size <= _SMALL_BYTES
        task = put_small if is_small else partial(super().put_file, lpath, rpath, progress, mode, **options)
        if later is None:
            task()
        else:  # a large upload in a thread would go on after Ctrl-C, and replace its target
            later.add(self._strip_protocol(rpath), task, in_thread=is_small or local.is_dir())

    def _parallel(self, callback: Callback | None, options: dict[str, Any]) -> AbstractContextManager[Transfers | None]:
        """Return a collector for the files of one call, or None if a callback, option or transaction needs order."""
        is_ordered = self._intrans or options or not isinstance(Callback.as_callback(callback), NoOpCallback)
        return nullcontext() if is_ordered else Transfers()

    # Content

    def created(self, path: str) -> datetime.datetime:
        info = self._dfs.stat(self._strip_protocol(path))
        if not info.btime_ns:
            raise OSError(
                errno.ENODATA, "the creation time is unknown: the file is exported, or older than DFS 0.3.0", path
            )
        return datetime.datetime.fromtimestamp(info.btime_ns / 1e9, datetime.UTC)

    def modified(self, path: str) -> datetime.datetime:
        return datetime.datetime.fromtimestamp(self._dfs.stat(self._strip_protocol(path)).mtime, datetime.UTC)

    def ukey(self, path: str) -> str:
        """Return a key that changes whenever the file's content does."""
        info = self._dfs.stat(self._strip_protocol(path))
        return f"{info.ino}-{info.version}"

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        return self._dfs.cat(self._strip_protocol(path), start=start or 0, end=end)

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **_: Any) -> None:
        if self._intrans:
            with self.open(path, "xb" if mode == "create" else "wb") as file:
                file.write(value)
        else:
            self._dfs.tee(self._strip_protocol(path), value, parents=True, exclusive=mode == "create")

    def touch(self, path: str, truncate: bool = True, **_: Any) -> None:
        if truncate or not self.exists(path):
            self.pipe_file(path, b"")
        else:
            self._dfs.touch(self._strip_protocol(path))

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: dict[str, Any] | None = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        """Open a DFS file in text or binary mode, with optional compression.

        This overrides fsspec's method, whose text and compression wrappers pass neither `close` nor an exception on to
        the underlying file.
        """
        encoding, errors, newline = (options.pop(name, None) for name in ("encoding", "errors", "newline"))
        binary_mode = mode if "b" in mode else mode.replace("t", "") + "b"
        if set(binary_mode) == set("rb"):
            reader = super().open(path, "rb", block_size, cache_options, compression, **options)
            return reader if "b" in mode else TextReader(reader, encoding or "utf-8", errors, newline)
        codec = get_compression(self._strip_protocol(path), compression)
        writer = super().open(path, binary_mode, block_size, cache_options, **options)
        try:
            if codec is not None:
                writer = DfsWriter(writer, compress=compr[codec])
            return writer if "b" in mode else RemoteTextWriter(writer, encoding or "utf-8", errors, newline)
        except BaseException:
            writer.discard()
            raise

    def _open(
        self, path: str, mode: str = "rb", autocommit: bool = True, etag: str = "", **options: Any
    ) -> DfsReader | DfsWriter:
        if mode == "rb":
            options.pop("size", None)  # a cache's or a caller's size may be that of an older version
            return DfsReader(self, path, BinaryReader(self._dfs.operations, path, etag), **options)
        if "r" not in mode:
            self._dfs.makedirs(self._parent(path), exist_ok=True)
        writer = DfsWriter(writer_of(self._dfs.operations, path, mode), autocommit)
        if "r" in mode and not autocommit:  # fsspec registers the other modes itself
            self.transaction.files.append(writer)
        return writer


def _plain(path: Any) -> Any:
    """Return a path object as a string, and anything else unchanged."""
    return path.path if isinstance(path, ClusterPath) else stringify_path(path)


def _local(path: Any) -> Any:
    """Return a local destination as a string. Raises ValueError for a URL, which would become a directory `s3:`."""
    path = os.fspath(path) if isinstance(path, os.PathLike) else path
    if isinstance(path, str) and re.match(URL, path):
        raise ValueError(f"the destination must be a local path, not a {path.partition(':')[0]}:// URL")
    return path


def _depth(maxdepth: int | None) -> int:
    if maxdepth is not None and maxdepth < 1:
        raise ValueError("maxdepth must be at least 1")
    return maxdepth or ANY_DEPTH


def _handler(on_error: OnError) -> Callable[[OSError], object] | None:
    """Convert fsspec's `on_error` to that of a `Walker`."""
    if on_error is None or callable(on_error):
        return on_error
    return raise_error if on_error == "raise" else lambda _: None


def _details(path: str, entry: FileInfo, target: FileInfo) -> Details:
    """Return fsspec's info dict for the file at `path`.

    `entry` holds the file's own attributes. `target` holds those of its target if it is a symlink, and otherwise equals
    `entry`.
    """
    return {
        "name": path,
        "size": target.size if not target.is_dir else 0,
        "type": "directory" if target.is_dir else "file" if target.is_file else "other",
        "islink": entry.is_symlink,
        "mtime": target.mtime,
        "mode": target.st_mode,
        "uid": target.uid,
        "gid": target.gid,
        "ino": target.ino,
        "nlink": target.nlink,
    } | ({"destination": entry.target} if entry.is_symlink else {})
