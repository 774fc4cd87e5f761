"""Python file objects for DFS files; `open_file` is the equivalent of `open()`.

Reads use Range requests with a growing window, so sequential reads make few large requests and random reads make small
ones. Writes collect in a temporary file, and the content appears atomically at close. Nothing is stored after an
exception inside `with`, or after a failed write, even if the caller ignored the error: the temporary file may then be
incomplete. For files that are never closed, see unclosed.py.
"""

from __future__ import annotations

import contextlib
import errno
import io
import os
import tempfile
from collections.abc import Iterator
from typing import IO, Any, Final, SupportsIndex, cast

from dfslib.client import remote_paths, unclosed
from dfslib.client.bodies import Body
from dfslib.client.content import PIECE_BYTES, RemoteContent
from dfslib.client.operations import Operations, WriteOptions
from dfslib.client.remote_paths import RemotePath

WINDOW_MIN_BYTES: Final = PIECE_BYTES
"""The smallest read window: one chunk, so a response is read whole and its connection can be reused after a seek."""
WINDOW_MAX_BYTES: Final = 64 << 20
BUFFER_BYTES: Final = 64 << 10
SPOOL_MEMORY_BYTES: Final = 8 << 20
"""Content up to this size never touches the local disk."""


def open_file(
    operations: Operations,
    path: RemotePath,
    mode: str = "r",
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
) -> IO[Any]:
    """Open a DFS file like `open()`, in mode r, w, x or a, optionally with b, t or +. See `HttpNameNode.open`."""
    kind, binary, updating = _parse_mode(mode)
    if binary and (encoding is not None or errors is not None or newline is not None):
        raise ValueError("binary mode takes no encoding, errors or newline argument")
    if kind == "r" and not updating:
        reader = BinaryReader(operations, path)
        return reader if binary else TextReader(reader, encoding or "utf-8", errors, newline)
    writer = writer_of(operations, path, mode)
    if not binary:
        return RemoteTextWriter(writer, encoding or "utf-8", errors, newline)
    unclosed.register(writer, *vars(writer).values())
    return cast(IO[bytes], writer)


def writer_of(operations: Operations, path: RemotePath, mode: str) -> RemoteWriter:
    """Return the binary writer for a mode. It is stored only if it is closed."""
    kind, _, updating = _parse_mode(mode)
    return (RemoteUpdater if updating else RemoteWriter)(operations, path, kind)


def _parse_mode(mode: str) -> tuple[str, bool, bool]:
    """Split a mode into (one of "rwxa", has "b", has "+"). Raises ValueError if it is invalid."""
    kinds = [letter for letter in mode if letter in "rwxa"]
    if not set(mode) <= set("rwxabt+") or len(set(mode)) != len(mode) or len(kinds) != 1 or {"b", "t"} <= set(mode):
        raise ValueError(f"invalid mode: {mode!r}")
    return kinds[0], "b" in mode, "+" in mode


class RemoteReader(io.RawIOBase):
    """A seekable raw reader of one version of a file. Raises OSError(ESTALE) if the content changes."""

    def __init__(self, operations: Operations, path: RemotePath, etag: str = "") -> None:
        super().__init__()
        self.name = remote_paths.given(path)
        self.mode = "rb"
        self._content = RemoteContent(operations.transport, path, etag)
        self._content.locate()
        self._position = 0
        self._pieces: Iterator[bytes] | None = None
        self._ahead = b""
        self._ahead_at = 0
        self._window_end = 0
        self._window = WINDOW_MIN_BYTES

    @property
    def etag(self) -> str:
        """The ETag of the file version that is being read, or "" before the first read."""
        return self._content.etag

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        self._check_open()
        return self._position

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._check_open()
        if whence not in (io.SEEK_SET, io.SEEK_CUR, io.SEEK_END):
            raise ValueError(f"invalid whence ({whence}, should be 0, 1 or 2)")
        base = {io.SEEK_SET: 0, io.SEEK_CUR: self._position}.get(whence)
        target = offset + (self._size() if base is None else base)
        if target < 0:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), self.name)
        self._position = target
        return target

    def readinto(self, buffer: Any) -> int:
        self._check_open()
        view = memoryview(buffer).cast("B")
        if not len(view):
            return 0
        if not self._ahead_at <= self._position < self._ahead_at + len(self._ahead) and not self._fetch():
            return 0
        start = self._position - self._ahead_at
        count = min(len(view), len(self._ahead) - start)
        view[:count] = memoryview(self._ahead)[start : start + count]
        self._position += count
        return count

    def close(self) -> None:
        self._pieces, self._ahead = None, b""
        super().close()

    def _size(self) -> int:
        if self._content.size is None:
            self._fetch()
        return self._content.size or 0

    def _fetch(self) -> bool:
        """Load the chunk at the current position into `_ahead`. Return False at the end of the file."""
        size = self._content.size
        if size is not None and self._position >= size:
            return False
        follows = self._position == self._ahead_at + len(self._ahead)
        piece = next(self._pieces, b"") if follows and self._pieces is not None else b""
        if not piece:
            in_order = follows and self._position == self._window_end and self._position > 0
            self._window = min(self._window * 4, WINDOW_MAX_BYTES) if in_order else WINDOW_MIN_BYTES
            self._window_end = self._position + self._window
            self._pieces = self._content.pieces(self._position, self._window_end)
            piece = next(self._pieces, b"")
        self._ahead, self._ahead_at = piece, self._position
        return bool(piece)

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")


class BinaryReader(io.BufferedReader):
    """A buffered RemoteReader. A pickled copy continues at the same position of the same version."""

    def __init__(self, operations: Operations, path: RemotePath, etag: str = "") -> None:
        self._operations = operations
        self._reader = RemoteReader(operations, path, etag)
        super().__init__(self._reader, BUFFER_BYTES)

    @property
    def etag(self) -> str:
        return self._reader.etag

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        return type(self), (self._operations, self.name, self.etag), self.tell()

    def __setstate__(self, position: int) -> None:
        self.seek(position)


class TextReader(io.TextIOWrapper):
    """Text on top of a binary reader. A pickled copy continues at the same position."""

    def __init__(self, reader: IO[bytes], encoding: str, errors: str | None, newline: str | None) -> None:
        super().__init__(reader, encoding, errors, newline)
        self._newline = newline

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        return type(self), (self.buffer, self.encoding, self.errors, self._newline), self.tell()

    def __setstate__(self, position: int) -> None:
        self.seek(position)


class RemoteWriter(io.BufferedIOBase):
    """A writer that uploads its content at close. `kind` is w (replace), x (create) or a (append).

    After a failed write, every later call raises the same error, including `close`, which then uploads nothing.
    """

    def __init__(self, operations: Operations, path: RemotePath, kind: str) -> None:
        super().__init__()
        self.name = remote_paths.given(path)
        self.mode = f"{kind}b"
        self._operations = operations
        self._path = path
        self._kind = kind
        self._spool: IO[bytes] | None = None
        self._failure: OSError | None = None
        _check_writable(operations, path, exclusive=kind == "x")
        self._spool = tempfile.SpooledTemporaryFile(SPOOL_MEMORY_BYTES)  # noqa: SIM115  closed by close()

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return self._kind != "a"

    def write(self, data: Any) -> int:
        if isinstance(data, str):
            raise TypeError("a bytes-like object is required, not 'str'")
        with self._collecting() as spool:
            return spool.write(data)

    def flush(self) -> None:
        """Raise the error of an earlier failed write, if any. Nothing is uploaded before `close`."""
        if self._spool is not None:
            self._check_failure()
        super().flush()

    def tell(self) -> int:
        with self._collecting() as spool:
            return spool.tell()

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        with self._collecting() as spool:
            if self._kind == "a":
                raise io.UnsupportedOperation("cannot seek in a file opened for appending")
            spool.seek(offset, whence)
            return spool.tell()

    def truncate(self, size: int | None = None) -> int:
        with self._collecting() as spool:
            if self._kind == "a":
                raise io.UnsupportedOperation("cannot truncate a file opened for appending")
            position = spool.tell()
            size = position if size is None else size
            spool.truncate(size)
            if spool.seek(0, io.SEEK_END) < size:  # truncate does not extend an in-memory file
                spool.seek(size - 1)
                spool.write(b"\0")
            spool.seek(position)
            return size

    def discard(self) -> None:
        """Close the file and discard the buffered data, without uploading anything."""
        spool, self._spool = self._spool, None
        if spool is not None:
            with contextlib.suppress(OSError):  # failing to flush discarded data is harmless
                spool.close()
        super().close()

    def close(self) -> None:
        """Upload the content. If that or an earlier write failed, raise the error and leave the file unchanged."""
        if self.closed or self._spool is None:
            return
        try:
            with self._collecting() as spool:
                spool.seek(0)
            if unclosed.is_finishing():
                self._operations = Operations(self._operations.transport.blocking())
            self._send(spool)
        finally:
            self.discard()

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is not None:
            self.discard()
        self.close()

    def __del__(self) -> None:
        unclosed.finish(self)

    def _send(self, spool: IO[bytes]) -> None:
        body = Body(cast(Any, spool))
        if self._kind == "a":
            append_or_create(self._operations, self._path, body)
        else:
            self._operations.write(self._path, body, WriteOptions(exclusive=self._kind == "x"))

    @contextlib.contextmanager
    def _collecting(self) -> Iterator[IO[bytes]]:
        """Yield the temporary file that buffers the written data, for one operation.

        If that operation fails, the error is recorded, and every later call on this writer raises it.
        """
        if self._spool is None:
            raise ValueError("I/O operation on closed file")
        self._check_failure()
        try:
            yield self._spool
        except (TypeError, ValueError):  # an invalid argument; nothing has changed
            raise
        except BaseException as error:
            if isinstance(error, OSError) and error.errno is not None:
                self._failure = OSError(error.errno, error.strerror, self.name)
            else:
                self._failure = OSError(errno.EIO, f"an earlier write was interrupted: {error!r}", self.name)
            raise

    def _check_failure(self) -> None:
        if self._failure is not None:
            raise OSError(*self._failure.args, self.name)


class RemoteUpdater(RemoteWriter):
    """A file open for both reading and writing (r+, w+, x+ or a+).

    The content is downloaded at open and, if modified, uploaded at close. `r+` then raises OSError(ESTALE) if the
    remote file changed meanwhile. `a+` appends only the new data, after anything that others have appended.
    """

    def __init__(self, operations: Operations, path: RemotePath, kind: str) -> None:
        self._etag = ""
        self._fetched = 0
        self._changed = kind in ("w", "x")
        super().__init__(operations, path, kind)
        self.mode = f"{kind}b+"
        try:
            self._fetch()
        except BaseException:
            self.discard()
            raise

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def read(self, size: int | None = -1) -> bytes:
        with self._collecting() as spool:
            return spool.read(-1 if size is None else size)

    def read1(self, size: int = -1) -> bytes:
        return self.read(size)

    def write(self, data: Any) -> int:
        if self._kind == "a":
            self.seek(0, io.SEEK_END)
        self._changed = True
        return super().write(data)

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        with self._collecting() as spool:
            spool.seek(offset, whence)
            return spool.tell()

    def truncate(self, size: int | None = None) -> int:
        size = super().truncate(size)
        self._changed = True
        return size

    def _fetch(self) -> None:
        if self._kind in ("w", "x"):
            return
        content = RemoteContent(self._operations.transport, self._path)
        with self._collecting() as spool:
            try:
                for piece in content.pieces():
                    spool.write(piece)
            except FileNotFoundError:
                if self._kind == "r":
                    raise
                self._changed = True  # create the file even if nothing is written
            self._etag, self._fetched = content.etag, spool.tell()
            spool.seek(0, io.SEEK_END if self._kind == "a" else io.SEEK_SET)

    def _send(self, spool: IO[bytes]) -> None:
        if not self._changed:
            return
        if self._kind != "r":
            spool.seek(self._fetched)
            super()._send(spool)
            return
        try:
            self._operations.write(self._path, Body(cast(Any, spool)), WriteOptions(if_match=self._etag))
        except FileExistsError as error:
            raise OSError(errno.ESTALE, "the content changed since the file was opened", self.name) from error


class RemoteTextWriter(io.TextIOWrapper):
    """A text layer over a RemoteWriter. An exception inside `with` discards the content."""

    def __init__(self, writer: unclosed.Writer, encoding: str, errors: str | None, newline: str | None) -> None:
        super().__init__(cast(Any, writer), encoding, errors, newline)
        self._writer = writer
        unclosed.register(self, writer)

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is not None:
            self._writer.discard()
        else:
            self.close()

    def discard(self) -> None:
        self._writer.discard()

    def detach(self) -> Any:
        writer: Any = super().detach()
        del self._writer
        unclosed.register(writer, self, *vars(writer).values())
        return writer

    def __del__(self) -> None:
        if hasattr(self, "_writer"):  # unless it was detached, or the encoding is unknown
            unclosed.finish(self)


def append_or_create(operations: Operations, path: RemotePath, body: Body) -> None:
    """Append `body` to a file, creating the file if it is missing, like open(path, "a")."""
    if not body.replayable:  # the body can be sent only once, so create the file first
        with contextlib.suppress(FileExistsError):
            operations.write(path, Body(b""), WriteOptions(exclusive=True))
    while True:
        try:
            operations.append(path, body)
            return
        except FileNotFoundError:
            if not body.rewind():
                raise
        try:
            operations.write(path, body, WriteOptions(exclusive=True))
            return
        except FileExistsError:  # another client created it first, so append after all
            if not body.rewind():
                raise


def _check_writable(operations: Operations, path: RemotePath, *, exclusive: bool) -> None:
    """Raise the errors that a local open() for writing would raise, so that they do not first appear at close."""
    filename = remote_paths.given(path)
    try:
        info = operations.attributes(path)
    except FileNotFoundError:
        try:
            above = operations.attributes(remote_paths.parent(path))
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                raise OSError(error.errno, os.strerror(error.errno), filename) from error
            raise
        if not above.is_dir:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), filename) from None
        return
    if exclusive:
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), filename)
    if info.is_dir:
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), filename)
