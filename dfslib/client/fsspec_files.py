"""The file objects of `dfs://`: those of `file_objects`, adapted to what fsspec and its users expect."""

from __future__ import annotations

import contextlib
import inspect
import io
import sys
import threading
import weakref
from collections.abc import Callable
from types import TracebackType
from typing import IO, Any, Final

from fsspec import AbstractFileSystem
from fsspec.spec import AbstractBufferedFile

from dfslib.client.file_objects import BinaryReader, RemoteWriter

_CLOSING_LIBRARIES: Final = ("fsspec", "pandas", "pyarrow")
"""Their context managers call `close()` on a file even if the block failed, instead of passing the exception on."""


class DfsReader(AbstractBufferedFile):  # type: ignore[misc]  # it has no types
    """One version of a file. It has no fsspec cache by default, because `source` adapts its own read-ahead."""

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
        # Unlike __del__, this also runs at exit while the interpreter can still send requests.
        self._finalizer = weakref.finalize(self, _close_dropped, self._stream, file, autocommit)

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
        """Store the content, unless it was discarded."""
        self._closed = True
        if self._finalizer.detach():
            _store(self._stream, self._file)

    def discard(self) -> None:
        """Close without storing anything."""
        self._closed = True
        if self._finalizer.detach():
            _discard(self._stream, self._file)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            self.discard()
        self.close()

    def __del__(self) -> None:
        """Leave closing to the finalizer, which reports errors; `IOBase.__del__` hides them."""

    def _open_stream(self) -> IO[bytes]:
        if self._closed:
            raise ValueError("I/O operation on closed file")
        return self._stream


def _store(stream: IO[bytes], file: RemoteWriter | DfsWriter) -> None:
    try:
        stream.close()
    except BaseException:
        file.discard()
        raise
    file.close()


def _discard(stream: IO[bytes], file: RemoteWriter | DfsWriter) -> None:
    try:
        if isinstance(file, DfsWriter):
            file.autocommit = False  # some compressors close their file, which must not store it
            with contextlib.suppress(OSError, ValueError):  # the trailer is not needed
                stream.close()
    finally:
        file.discard()


def _close_dropped(stream: IO[bytes], file: RemoteWriter | DfsWriter, autocommit: bool) -> None:
    """Store a file that was never closed, unless the program is ending with an uncaught exception."""
    crashed = hasattr(sys, "last_value") and not hasattr(sys, "ps1") and not threading.main_thread().is_alive()
    (_store if autocommit and not crashed else _discard)(stream, file)


def _closed_by_failed_block() -> bool:
    """Return whether the caller is a library's `__exit__` that received an exception, as in `with fsspec.open(...)`.

    Only the stack shows this. `sys.exception()` alone is also set when a program closes a good file in `except`.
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
