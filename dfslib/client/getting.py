"""Download single files. Each appears atomically, keeps its holes, and can be resumed if it is large."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Iterator
from typing import Final

from dfslib.client import special_files
from dfslib.client.content import ContentChanged, RemoteContent
from dfslib.client.holes import data_ranges, without_zeros
from dfslib.client.operations import Operations
from dfslib.client.parallel import Tally
from dfslib.client.part_files import PartFile
from dfslib.client.results import FileInfo

_RESTARTS_MAX: Final = 10
"""A file that is replaced faster than it can be read is given up after this many attempts."""

SetMetadata = Callable[[int, FileInfo], object]
"""Called with the descriptor of a complete download, and the attributes of the version that it contains."""


class Downloader:
    """Runs the downloads of one call and tracks their unfinished files. Thread-safe."""

    def __init__(self, tally: Tally) -> None:
        self._tally = tally
        self._parts: set[PartFile] = set()
        self._opening = 0
        """The number of part files that may exist on disk but are not in `_parts` yet."""
        self._lock = threading.Condition()

    def discard_parts(self) -> None:
        """Delete the temporary files of unfinished downloads. Call this after the transfers were stopped."""
        with self._lock:
            self._lock.wait_for(lambda: not self._opening)
            left = list(self._parts)
        for part in left:
            part.unlink()

    def get(
        self, operations: Operations, remote: str, local: str, info: FileInfo, set_metadata: SetMetadata,
        data: bytes | None = None, *, is_part_taken: bool = False,
    ) -> None:  # fmt: skip
        """Download the DFS file `remote`, atomically replacing `local`. Raises OSError, or Stopped if cancelled.

        `data` is the content of a small file, if a batch has fetched it. `is_part_taken` is as for `PartFile`.
        """
        part = self._open_part(local, info, is_part_taken)
        try:
            if data is not None and len(data) == info.size:
                part.write(data)
                self._tally.add(len(data), local)
            else:
                info = self._fill(part, operations, remote, local, info)
            part.finish(lambda descriptor: set_metadata(descriptor, info))
        except OSError:
            if part.resumable:
                part.close()
            else:
                part.remove()
            raise
        except BaseException:
            part.remove()
            raise
        finally:
            with self._lock:
                self._parts.discard(part)

    def get_named(
        self, operations: Operations, remote: str, given: str, info: FileInfo, set_metadata: SetMetadata,
        *, is_part_taken: bool = False,
    ) -> None:  # fmt: skip
        """Like `get`, to a path that the user has named: a symbolic link is followed, and a device, FIFO or open
        descriptor is written to."""
        local = special_files.resolved(given)
        try:
            if not special_files.is_special(local):
                self.get(operations, remote, local, info, set_metadata, is_part_taken=is_part_taken)
                return
            with special_files.open_special(local, "wb") as sink:
                for piece in RemoteContent(operations.transport, remote, info.etag).pieces():
                    try:
                        special_files.write_all(sink, piece)
                    except OSError as error:
                        error.filename = local
                        raise
                    self._tally.add(len(piece), local)
        except OSError as error:
            if error.filename == local:
                error.filename = given
            raise

    def _open_part(self, local: str, info: FileInfo, is_part_taken: bool) -> PartFile:
        """Open and register a download's temporary file, so that `discard_parts` finds it even if opening is slow."""
        with self._lock:
            self._tally.check()
            self._opening += 1
        try:
            part = PartFile(local, info.size, info.etag, is_part_taken=is_part_taken)
            with self._lock:
                self._parts.add(part)
            return part
        finally:
            with self._lock:
                self._opening -= 1
                self._lock.notify()

    def _fill(self, part: PartFile, operations: Operations, remote: str, local: str, info: FileInfo) -> FileInfo:
        """Download the file into the temporary file `part`. Return the attributes of the version that was read."""
        for _ in range(_RESTARTS_MAX):
            done = part.offset
            self._tally.skip(done, local)
            try:
                for offset, piece in _pieces(operations, remote, info, done):
                    if offset > done:
                        part.skip_to(offset)
                        self._tally.skip(offset - done, local)
                    part.write(piece)
                    done = offset + len(piece)
                    self._tally.add(len(piece), local)
                if done != info.size:
                    raise OSError(errno.EIO, f"received {done} bytes instead of {info.size}", local)
                return info
            except ContentChanged:
                part.restart()
                size = info.size
                info = operations.attributes(remote)
                self._tally.expect(info.size - size)
                self._tally.skip(-done, local)
        raise ContentChanged(os.fsdecode(remote))


def _pieces(operations: Operations, remote: str, info: FileInfo, start: int) -> Iterator[tuple[int, bytes]]:
    """Yield a file's data from `start` on, with offsets. A sparse file ends with an empty piece at its size."""
    content = RemoteContent(operations.transport, remote, info.etag)
    if info.allocated >= info.size:
        for piece in content.pieces(start) if start < info.size else ():
            yield start, piece
            start += len(piece)
        return
    for offset, end in data_ranges(operations.transport, remote, info, start):
        yield from without_zeros(content.pieces(offset, end), offset)
    yield info.size, b""
