"""The file objects of `dfs://`: those of `file_objects`, adapted to what fsspec and its users expect."""

from __future__ import annotations

import contextlib
import inspect
import io
import sys
import threading
from collections.abc import Callable
from typing import IO, Any, Final

from fsspec import AbstractFileSystem
from fsspec.spec import AbstractBufferedFile

from dfslib.client import unclosed
from dfslib.client.file_objects import BinaryReader, RemoteWriter

_CLOSING_LIBRARIES: Final = ("fsspec", "pandas", "pyarrow")
"""Libraries whose context managers call a file's `close()` even if the `with` block raised an exception."""


class DfsReader(AbstractBufferedFile):  # type: ignore[misc]  # it has no types
    """A read-only fsspec file object that reads one version of a DFS file.

    fsspec's cache is off by default, because the underlying reader `source` does its own adaptive read-ahead.
    """

    def __init__(
        self, fs: AbstractFileSystem, path: str, source: BinaryReader, cache_type: str = "none", **options: Any
    ) -> None:
        self.name = path
        self._source = source
        self._lock = threading.Lock()  # fsspec's background cache reads from a second thread
        size = source.seek(0, io.SEEK_END)
        # fsspec pickles unknown options with the file, so a copy opens the same version.
        super().__init__(fs, path, cache_type=cache_type, size=size, etag=source.etag, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        with self._lock:
            self._source.seek(start)
            return self._source.read(max(0, min(end, self.size) - start))

    def read1(self, size: int = -1) -> bytes:
        return bytes(self.read(size))

    def readline(self, size: int | None = -1) -> bytes:
        """Read one line. fsspec's version takes no limit and reads a whole block for each line."""
        line, limit = bytearray(), sys.maxsize if size is None or size < 0 else size
        while part := self.read(min(max(256, len(line)), limit - len(line))):
            head, newline, rest = part.partition(b"\n")
            line += head + newline
            if newline:
                self.seek(-len(rest), io.SEEK_CUR)
                break
        return bytes(line)

    def readlines(self, hint: int = -1) -> list[bytes]:
        return io.IOBase.readlines(self, hint)

    def close(self) -> None:
        super().close()
        if self.closed:
            self._source.close()


class DfsWriter(io.BufferedIOBase):
    """A file that is stored at close or, without `autocommit`, when fsspec's transaction commits it.

    Unlike fsspec's own writer it can seek, and an exception inside `with` discards it. Like every fsspec file, it is
    closed when it is dropped: `gzip.GzipFile` and similar wrappers never close the file that they were given.
    """

    def __init__(
        self, file: RemoteWriter | DfsWriter, autocommit: bool = True, compress: Callable[..., Any] | None = None
    ) -> None:
        self.name: str | bytes = file.name
        self.path = self.name
        self.mode: str = file.mode
        self._file = file
        self._stream: IO[bytes] = compress(file, mode=file.mode[0]) if compress else file  # type: ignore[assignment]
        self.autocommit = autocommit
        self._closed = False
        self._is_pending = True
        unclosed.register(self, self._stream, file)

    @property
    def closed(self) -> bool:
        return self._closed

    def readable(self) -> bool:
        return self._stream.readable()

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return self._stream.seekable()

    def read(self, size: int | None = -1) -> bytes:
        return self._open_stream().read(-1 if size is None else size)

    def read1(self, size: int = -1) -> bytes:
        return self.read(size)

    def write(self, data: Any) -> int:
        return self._open_stream().write(data)

    def flush(self) -> None:
        self._open_stream().flush()

    def tell(self) -> int:
        return self._open_stream().tell()

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        return self._open_stream().seek(offset, whence)

    def truncate(self, size: int | None = None) -> int:
        return self._open_stream().truncate(size)

    def close(self) -> None:
        if self._closed:
            return
        if _closed_by_failed_block():
            self.discard()
        elif self.autocommit:
            self.commit()
        self._closed = True

    def commit(self) -> None:
        """Upload the file's content, unless it was discarded. fsspec calls this when a transaction commits."""
        self._closed = True
        if self._is_pending:
            self._is_pending = False
            try:
                self._stream.close()
            except BaseException:
                self._file.discard()
                raise
            self._file.close()

    def discard(self) -> None:
        """Close the file and discard the buffered data, without uploading anything."""
        self._closed = True
        if self._is_pending:
            self._is_pending = False
            try:
                if isinstance(self._file, DfsWriter):
                    self._file.autocommit = False  # some compressors close their file, which must not store it
                    with contextlib.suppress(OSError, ValueError):  # the trailer is not needed
                        self._stream.close()
            finally:
                self._file.discard()

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is not None:
            self.discard()
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "_is_pending"):  # the compressor may have failed to start
            unclosed.finish(self)

    def _open_stream(self) -> IO[bytes]:
        if self._closed:
            raise ValueError("I/O operation on closed file")
        return self._stream


def _closed_by_failed_block() -> bool:
    """Return whether the file is being closed because a `with fsspec.open(...)` block, or a similar one, raised.

    This inspects the stack for a library's `__exit__` that received the exception. Checking `sys.exception()` is not
    enough, because it is also set when a program closes a complete file in an `except` clause.
    """
    error = sys.exception()
    frame = inspect.currentframe() if error is not None else None
    while frame is not None:
        if frame.f_code.co_name == "__exit__":
            if frame.f_globals.get("__name__", "").partition(".")[0] not in _CLOSING_LIBRARIES:
                return False
            call = inspect.getargvalues(frame)
            given = [*map(call.locals.get, call.args), *call.locals.get(call.varargs or "", ())]
            return any(argument is error for argument in given)
        frame = frame.f_back
    return False
