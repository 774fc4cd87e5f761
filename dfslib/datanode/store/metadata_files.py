"""The metadata archive on a volume: named files from the namenode, verified on every read.

 offset 0        the content, which is opaque to the datanode
 last 28 bytes   trailer, little-endian: magic "DFSmeta" + LF (8), format version (4), content size (8),
                 CRC32C of the content (4), CRC32C of the preceding trailer bytes (4)

Files are made durable like blocks (block_writer.py): temporary file, fsync, rename, fsync of the directory. All methods
are thread-safe and block on disk I/O.
"""

from __future__ import annotations

import itertools
import logging
import os
import re
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from crc32c import crc32c

from dfslib.datanode.store.appender import Appender, Bytes
from dfslib.datanode.store.disk_errors import disk_errors
from dfslib.datanode.store.position import PositionMarker
from dfslib.errors import ChecksumMismatch, InputOutput, InvalidArgument, NotFound
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.transfer.open_block import MEDIA_ERRNOS

log = logging.getLogger("dfs.store")

PIECE_BYTES: Final = 1 << 20
"""Bytes read at a time."""
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,127}")
"""Valid names contain no path separator, sort the same in every locale, and are short enough to take a suffix."""
_MAGIC: Final = b"DFSmeta\n"
_VERSION: Final = 1
_TRAILER: Final = struct.Struct("<8sIQI")
_SUM: Final = struct.Struct("<I")
_TRAILER_BYTES: Final = _TRAILER.size + _SUM.size

_numbers = itertools.count()


class _Damaged(Exception):
    """The file is corrupt; the message says how."""


@dataclass(frozen=True)
class MetadataFile:
    """Description of an archive file. `size` is in bytes and excludes the trailer."""

    name: str
    size: int
    crc32c: int


def check_name(name: str) -> None:
    """Raise InvalidArgument unless `name` is a valid archive file name."""
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            "invalid name: use 1 to 128 of a-z, 0-9, '.' and '-', starting with a letter or digit", name
        )


class MetadataFiles:
    """The archive files in metadata/ on a volume."""

    def __init__(
        self,
        root: Path,
        require_space: Callable[[int], None],
        wall_ns: Callable[[], int],
        disk: Disk,
        executor: Executor,
        *,
        on_bad: Callable[[str], None] = lambda name: None,
    ) -> None:
        """Open the metadata archive of the volume at `root`.

        `require_space(size)` raises NoSpace unless `size` more bytes fit. `on_bad` is called with the name of each
        quarantined file, in the thread that found the damage.
        """
        self.require_space: Final = require_space
        self.disk: Final = disk
        self.executor: Final = executor
        self.tmp: Final = root / "tmp"
        self._folder: Final = root / "metadata"
        self._quarantine: Final = root / "quarantine"
        self._wall_ns = wall_ns
        self._on_bad = on_bad
        self.position: Final = PositionMarker(root, self._folder, disk, executor)
        self._names_lock = executor.lock()
        """Makes checking and changing a directory entry atomic."""

    def all(self) -> list[MetadataFile]:
        """List the files with a valid trailer, sorted by name, and quarantine the others.

        The content is not verified. Raises InputOutput if the directory cannot be read.
        """
        found: list[MetadataFile] = []
        try:
            names = sorted(name for name in os.listdir(self._folder) if _NAME.fullmatch(name))  # noqa: PTH208
        except OSError as error:
            raise InputOutput(f"cannot list the metadata archive: {error}") from error
        for name in names:
            try:
                with self.opened(name) as opened:
                    found.append(opened.described)
            except NotFound:
                continue  # deleted since the listing
            except InputOutput as error:
                log.warning(event("unreadable metadata file skipped", name=name, reason=error))
        return found

    @contextmanager
    def opened(self, name: str) -> Iterator[OpenMetadataFile]:
        """Open a metadata archive file for the duration of a `with` block. Raises the errors of `open`."""
        opened = self.open(name)
        try:
            yield opened
        finally:
            opened.close()

    def open(self, name: str) -> OpenMetadataFile:
        """Open a file and read its trailer.

        Raises InvalidArgument, NotFound or InputOutput. A damaged file is quarantined before InputOutput is raised.
        """
        check_name(name)
        try:
            fd = os.open(self._folder / name, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        except FileNotFoundError:
            raise NotFound("no such metadata archive file on this datanode", name) from None
        except OSError as error:
            raise InputOutput(f"cannot open the metadata archive file: {error}", name) from error
        try:
            with self.quarantining(name, fd):
                return OpenMetadataFile(self, fd, _read_trailer(name, fd))
        except BaseException:
            os.close(fd)
            raise

    def delete(self, name: str) -> bool:
        """Delete a file durably; return False if it does not exist. Raises InvalidArgument or InputOutput."""
        check_name(name)
        with self._names_lock, disk_errors():
            try:
                (self._folder / name).unlink()
            except FileNotFoundError:
                return False
            self.disk.sync_directory(self._folder)
            return True

    def publish(self, name: str, temporary: Path, position: str) -> bool:
        """Durably rename a complete, synced file into place and record its `position`. Return whether the name is new.

        Raises OSError. If the directory sync fails, the file is removed: it would be listed but might not be on disk.
        """
        with self._names_lock:
            path = self._folder / name
            created = not path.exists()
            temporary.rename(path)
            try:
                self.disk.sync_directory(self._folder)
            except OSError:
                path.unlink()
                raise
        self.position.record(position)
        return created

    @contextmanager
    def quarantining(self, name: str, fd: int) -> Iterator[None]:
        """Wrap reads of an open file: quarantine it if they find damage, and raise read errors as InputOutput."""
        try:
            try:
                yield
            except OSError as error:
                if error.errno in MEDIA_ERRNOS:
                    raise _Damaged(f"the disk cannot read the file: {error.strerror}") from error
                raise InputOutput(f"cannot read the metadata archive file: {error}", name) from error
        except _Damaged as error:
            self._to_quarantine(name, os.fstat(fd).st_ino, str(error))
            raise InputOutput(f"the metadata archive file is damaged: {error}", name) from error

    def _to_quarantine(self, name: str, inode: int, reason: str) -> None:
        path = self._folder / name
        kept = self._quarantine / f"metadata-{name}.{self._wall_ns()}"
        with self._names_lock:
            try:
                if path.stat().st_ino != inode:
                    return  # already replaced by another file
                path.rename(kept)
            except FileNotFoundError:
                return  # another reader quarantined it first
            self.disk.sync_directory(self._quarantine)
            self.disk.sync_directory(self._folder)
        log.error(event("bad metadata file quarantined", name=name, reason=reason, kept=kept))
        self._on_bad(name)


class OpenMetadataFile:
    """An open archive file. It keeps its content even if another file replaces it under that name."""

    def __init__(self, files: MetadataFiles, fd: int, described: MetadataFile) -> None:
        self.described: Final = described
        self._files = files
        self._fd = fd
        self._lock = files.executor.lock()
        """Prevents closing the file while a thread reads it."""

    def check(self, paced: Callable[[int], None] = lambda count: None) -> None:
        """Read and verify the whole file, calling `paced` with the size of each chunk.

        If the file is damaged, quarantine it and raise InputOutput.
        """
        for piece in self.pieces():
            paced(len(piece))

    def pieces(self) -> Iterator[bytes]:
        """Yield the content in chunks of PIECE_BYTES.

        The last chunk is withheld until the checksum matches. On a mismatch, quarantine the file and raise InputOutput.
        """
        position = total = 0
        while position < self.described.size:
            with self._lock, self._files.quarantining(self.described.name, self._fd):
                if self._fd < 0:
                    raise InputOutput("the metadata archive file was closed during the read", self.described.name)
                wanted = min(PIECE_BYTES, self.described.size - position)
                piece = _read_exactly(self._fd, position, wanted)
                position += wanted
                total = crc32c(piece, total)
                if position == self.described.size and total != self.described.crc32c:
                    raise _Damaged("the file's checksum does not match")
            yield piece

    def drop_cache(self) -> None:
        """Advise the kernel to drop the file from the page cache."""
        with self._lock:
            if self._fd >= 0:
                os.posix_fadvise(self._fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        with self._lock:
            if self._fd >= 0:
                os.close(self._fd)
                self._fd = -1


class MetadataWriter:
    """Writes one archive file: call `write`, then `finish`. Any thread may call `abort` at any time.

    Methods raise InvalidArgument, NoSpace, InputOutput or ChecksumMismatch, and remove the temporary file when they do.
    """

    def __init__(
        self, files: MetadataFiles, name: str, expected_crc32c: int, announced_bytes: int = 0, position: str = ""
    ) -> None:
        """Start writing the metadata archive file `name`.

        `position` identifies the last metadata commit that the file covers (wire/positions.py), or is "" if unknown.
        """
        check_name(name)
        self._files = files
        self._name = name
        self._expected = expected_crc32c
        self._position = position
        self._sum = 0
        self._lock = files.executor.lock()
        # The prefix avoids collisions with the temporary files of blocks.
        self._temporary = files.tmp / f"metadata-{name}.{next(_numbers)}"
        self._fd = -1
        with disk_errors():
            files.require_space(announced_bytes)
            self._fd = os.open(self._temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o644)
            self._file = Appender(self._fd, announced_bytes)

    def write(self, pieces: Sequence[Bytes]) -> None:
        """Append data to the temporary file. Does nothing after `abort`."""
        with self._lock, self._aborting():
            if self._fd < 0:
                return
            self._files.require_space(sum(len(piece) for piece in pieces))
            for piece in pieces:
                self._sum = crc32c(piece, self._sum)
            self._file.append(pieces)

    def finish(self) -> tuple[MetadataFile, bool]:
        """Verify the checksum and store the file durably, replacing any file of the same name.

        Return its description and whether the name is new.
        """
        with self._lock, self._aborting():
            if self._sum != self._expected:
                raise ChecksumMismatch(
                    f"upload corrupted: expected CRC32C {self._expected:08x}, received {self._sum:08x}", self._name
                )
            self._file.finish()
            described = MetadataFile(self._name, self._file.size, self._sum)
            self._file.append([_encode_trailer(described)])
            # Sync before the rename, or a power cut could leave the name without its content.
            self._files.disk.sync_file(self._fd)
            created = self._files.publish(self._name, self._temporary, self._position)
            self._close()
        return described, created

    def abort(self) -> None:
        """Discard the temporary file. Does nothing after `finish`."""
        with self._lock:
            self._abort()

    def _abort(self) -> None:
        if self._fd >= 0:
            self._close()
            self._temporary.unlink(missing_ok=True)

    def _close(self) -> None:
        os.close(self._fd)
        self._fd = -1

    @contextmanager
    def _aborting(self) -> Iterator[None]:
        try:
            with disk_errors():
                yield
        except BaseException:
            self._abort()
            raise


def _encode_trailer(described: MetadataFile) -> bytes:
    body = _TRAILER.pack(_MAGIC, _VERSION, described.size, described.crc32c)
    return body + _SUM.pack(crc32c(body))


def _read_trailer(name: str, fd: int) -> MetadataFile:
    size = os.fstat(fd).st_size - _TRAILER_BYTES
    if size < 0:
        raise _Damaged("the file is shorter than its trailer")
    ending = _read_exactly(fd, size, _TRAILER_BYTES)
    body = ending[: _TRAILER.size]
    magic, version, recorded_size, checksum = _TRAILER.unpack(body)
    if magic != _MAGIC or _SUM.unpack(ending[_TRAILER.size :]) != (crc32c(body),):
        raise _Damaged("the file's trailer is missing or corrupt")
    if version != _VERSION:
        raise _Damaged(f"the file has the unknown format version {version}")
    if recorded_size != size:
        raise _Damaged(f"the file has {size} bytes instead of {recorded_size}")
    return MetadataFile(name, size, checksum)


def _read_exactly(fd: int, position: int, count: int) -> bytes:
    parts: list[bytes] = []
    while count:
        part = os.pread(fd, count, position)
        if not part:
            raise _Damaged(f"the file is truncated at byte {position}")
        parts.append(part)
        position += len(part)
        count -= len(part)
    return parts[0] if len(parts) == 1 else b"".join(parts)
