"""The local staging folder for archive files that are sent to the datanodes.

Losing these files loses no metadata, because a new checkpoint replaces them. `write_journal` runs in a thread and the
rest on the event loop. At most one checkpoint and one segment are written at a time.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from crc32c import crc32c

from dfslib.namenode.store.checkpoint_format import Commit, FileName, Header, name_of, write_journal
from dfslib.runtime.logs import event
from dfslib.wire.positions import Position

log = logging.getLogger("dfs.checkpoint")

_PIECE_BYTES: Final = 1 << 20
_TRANSIENT_ERRNOS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""These errors do not mean that the file is damaged."""


class Made(NamedTuple):
    """An archive file. `size` is in bytes, `position` is its last commit if known, and `time_ns` is from its header."""

    name: FileName
    size: int
    crc32c: int
    position: Position | None
    time_ns: int


class Folder:
    def __init__(self, path: Path) -> None:
        """Stage archive files in the folder `path`, which nothing else may use."""
        self._path = path
        self.files: dict[FileName, Made] = {}
        self.damaged: set[FileName] = set()
        """Files that have changed since they were written. A new checkpoint replaces them."""

    def begin(self) -> None:
        """Delete the staged archive files that an earlier process left. Raises OSError."""
        for path in self._path.iterdir() if self._path.is_dir() else ():
            path.unlink()

    def _make(self) -> None:
        """Create the folder before each write: a full disk may prevent it at the start, and a quarantine moves it."""
        self._path.mkdir(exist_ok=True)

    def path(self, name: FileName) -> Path:
        return self._path / str(name)

    def write_journal(self, header: Header, commits: Sequence[Commit]) -> Made:
        """Write an archived segment. Raises OSError, and then leaves no file."""
        temporary = self._path / "journal"
        self._make()
        try:
            with temporary.open("wb") as file:
                write_journal(file, header, commits)
            return self._named(temporary, header)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise

    async def write_checkpoint(self, write: Callable[[Path], Awaitable[Header]]) -> Made:
        """Have `write` create a checkpoint, and name it after the header returned. Raises as `write`, and OSError."""
        temporary = self._path / "checkpoint"
        self._make()
        try:
            header = await write(temporary)
            return await asyncio.to_thread(self._named, temporary, header)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise

    def enter(self, made: Made) -> None:
        """Add a file to those that are shipped."""
        self.files[made.name] = made
        self.damaged.discard(made.name)

    async def read(self, made: Made) -> AsyncIterator[bytes]:
        """Yield a staged file's contents in chunks, verifying its checksum before the last chunk.

        A mismatch or read error raises OSError and, unless the error is transient, marks the file as damaged.
        """
        left, checksum = made.size, 0
        try:
            with self.path(made.name).open("rb") as file:
                while left:
                    piece = file.read(min(left, _PIECE_BYTES))
                    left, checksum = left - len(piece), crc32c(piece, checksum)
                    if not piece or (not left and checksum != made.crc32c):
                        raise OSError(errno.EIO, "it has changed since it was written")
                    yield piece
        except OSError as error:
            if (
                error.errno not in _TRANSIENT_ERRNOS
                and self.files.get(made.name) is made
                and made.name not in self.damaged
            ):
                self.damaged.add(made.name)
                log.warning(
                    event("local archive file damaged", name=made.name, reason=error, action="making a checkpoint")
                )
            raise

    def keep_only(self, names: Iterable[FileName]) -> None:
        """Delete every staged archive file that is not in `names`."""
        for name in self.files.keys() - set(names):
            del self.files[name]
            self.damaged.discard(name)
            self.path(name).unlink(missing_ok=True)

    def _named(self, temporary: Path, header: Header) -> Made:
        name = name_of(header)
        checksum = size = 0
        with temporary.open("rb") as file:
            while piece := file.read(_PIECE_BYTES):
                checksum = crc32c(piece, checksum)
                size += len(piece)
        temporary.rename(self.path(name))
        return Made(name, size, checksum, header.position, header.time_ns)
