"""`dfs://HOST:PORT/PATH` for fsspec, and so for pandas, pyarrow, dask and whatever else takes its URLs.

fsspec finds it by the entry point in pyproject.toml. Its interface: https://filesystem-spec.readthedocs.io/en/latest/developer.html
"""

from __future__ import annotations

import datetime
import io
import os
import posixpath
from typing import IO, Any, ClassVar

from fsspec import AbstractFileSystem
from fsspec.utils import infer_storage_options

from dfslib.client.copying import check_not_inside
from dfslib.client.file_objects import BUFFER_BYTES
from dfslib.client.namenode import HttpNameNode
from dfslib.client.results import FileInfo
from dfslib.server_urls import DEFAULT_PORT, server_url


class DfsFileSystem(AbstractFileSystem):  # type: ignore[misc]  # it has no types
    """Files appear under their names when they are closed, whole. Errors are those of local files."""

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
        """`host`: also several namenodes of a group, as `a:8180,b:8180`. `token`: as for `HttpNameNode`. `tls`: the
        namenode speaks HTTPS. In `storage_options`, where a library takes these."""
        super().__init__(host=host, port=port, **options)
        scheme = "https" if tls else "http"
        several = [f"{scheme}://{place}/" for place in host.split(",")] if "," in host else []
        self._dfs = HttpNameNode(",".join(several) or server_url(host, port, scheme), token=token)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        text = str(path)
        if text.startswith("dfs://"):
            text = "/" + text[len("dfs://") :].partition("/")[2]
        return "/" + text.strip("/")

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, Any]:
        place = path.removeprefix("dfs://").partition("/")[0]
        if "," in place and path.startswith("dfs://"):
            return {"host": place}
        found = infer_storage_options(path)
        return {name: found[name] for name in ("host", "port") if found.get(name)}

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        path = self._strip_protocol(path)
        info = self._dfs.stat(path)
        entries = [(entry.path, entry.info) for entry in self._dfs.ls(path)] if info.is_dir else [(path, info)]
        found = [_about(*entry) for entry in entries]
        return found if detail else [entry["name"] for entry in found]

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        path = self._strip_protocol(path)
        return _about(path, self._dfs.stat(path))

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        self._dfs.mkdir(self._strip_protocol(path), parents=create_parents)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        self._dfs.makedirs(self._strip_protocol(path), exist_ok=exist_ok)

    def rmdir(self, path: str) -> None:
        self._dfs.rmdir(self._strip_protocol(path))

    def rm_file(self, path: str) -> None:
        self._dfs.unlink(self._strip_protocol(path))

    def rm(self, path: str | list[str], recursive: bool = False, maxdepth: int | None = None) -> None:
        if maxdepth is not None:
            super().rm(path, recursive=recursive, maxdepth=maxdepth)
            return
        for one in [path] if isinstance(path, str) else path:
            for found in self.expand_path(one):
                self._dfs.rm(found, recursive=recursive)

    def cp_file(self, path1: str, path2: str, **_: Any) -> None:
        """No data moves."""
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        if self._dfs.isdir(source):
            self._dfs.makedirs(target, exist_ok=True)
            return
        self._dfs.makedirs(self._parent(target), exist_ok=True)
        self._dfs.copy(source, target)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> None:
        """fsspec's own removes whatever has the source's name afterwards: the copy, too, and what was not copied."""
        if maxdepth is not None:
            raise ValueError("a tree is moved whole: maxdepth is not supported")
        if path1 == path2:
            return
        if isinstance(path1, list):
            for source, target in self._paired(path1, path2):
                self.mv(source, target, recursive, **options)
            return
        sources = self.expand_path(path1)
        for source in sources:
            check_not_inside(os.fsencode(source), os.fsencode(self._strip_protocol(path2)))
        self.copy(path1, path2, recursive=recursive, on_error="raise", **options)
        for source in reversed(sources):  # they are sorted: what is in a directory goes before it
            self._dfs.rm(source, recursive=recursive)

    def _paired(self, sources: list[str], targets: str | list[str]) -> list[tuple[str, str]]:
        """Each source with its place, or in the one directory. Raises ValueError where two would share a place."""
        if isinstance(targets, str):
            sources = [found for source in sources for found in self.expand_path(source)]
            targets = [f"{targets.rstrip('/')}/{posixpath.basename(source)}" for source in sources]
        if len(set(targets)) != len(sources) or len(targets) != len(sources):
            raise ValueError("each source needs a place of its own")
        return list(zip(sources, targets, strict=True))

    def created(self, path: str) -> datetime.datetime:
        return self.modified(path)

    def modified(self, path: str) -> datetime.datetime:
        return datetime.datetime.fromtimestamp(self._dfs.stat(self._strip_protocol(path)).mtime, datetime.UTC)

    def ukey(self, path: str) -> str:
        """Another one whenever the content is another one."""
        info = self._dfs.stat(self._strip_protocol(path))
        return f"{info.ino}-{info.version}"

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        path = self._strip_protocol(path)
        if (start or 0) < 0 or (end or 0) < 0:
            size = self._dfs.stat(path).size
            start = max(0, size + start) if start is not None and start < 0 else start
            end = max(0, size + end) if end is not None and end < 0 else end
        return self._dfs.cat(path, start=start or 0, end=end)

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **_: Any) -> None:
        path = self._strip_protocol(path)
        if mode == "create":
            with self._dfs.open(path, "xb") as file:
                file.write(value)
        else:
            self._dfs.tee(path, value, parents=True)

    def touch(self, path: str, truncate: bool = True, **_: Any) -> None:
        path = self._strip_protocol(path)
        if truncate or not self._dfs.exists(path):
            self._dfs.tee(path, b"", parents=True)
        else:
            self._dfs.touch(path)

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **_: Any) -> IO[bytes]:
        if not autocommit:
            raise NotImplementedError("DFS has no transactions over several files")
        if mode != "rb":
            self._dfs.makedirs(self._parent(path), exist_ok=True)
        file: IO[bytes] = self._dfs.open(path, mode)
        return _Reader(file.detach(), BUFFER_BYTES) if isinstance(file, io.BufferedReader) else file


class _Reader(io.BufferedReader):
    @property
    def size(self) -> int:
        """Which `read_block` and others ask of a file."""
        position = self.tell()
        try:
            return self.seek(0, io.SEEK_END)
        finally:
            self.seek(position)


def _about(path: str, info: FileInfo) -> dict[str, Any]:
    return {
        "name": path,
        "size": info.size if not info.is_dir else 0,
        "type": "directory" if info.is_dir else "file" if info.is_file else "other",
        "islink": info.is_symlink,
        "mtime": info.mtime,
        "mode": info.st_mode,
        "uid": info.uid,
        "gid": info.gid,
        "ino": info.ino,
        "nlink": info.nlink,
    }
