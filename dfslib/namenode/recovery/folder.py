"""The files to be shipped, as they lie in a folder of the namenode's: made, described, and given up.

A datanode that lacks one is sent it from here. Losing them loses no metadata: they are made anew from the engine.
`write_journal` is for a thread, one file of each kind is written at a time; the rest is for the event loop's.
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
_PASSING: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""These say nothing of a file."""


class Made(NamedTuple):
    """A file; `size` in bytes. `position`: what it leads to, where that is known. `time_ns`: its header's."""

    name: FileName
    size: int
    crc32c: int
    position: Position | None
    time_ns: int


class Folder:
    def __init__(self, path: Path) -> None:
        """`path` is this object's own."""
        self._path = path
        self.files: dict[FileName, Made] = {}
        self.damaged: set[FileName] = set()
        """Those of the files that were found not to be what was written: a new checkpoint takes their place."""

    def begin(self) -> None:
        """Delete what an earlier process left. Raises OSError."""
        for path in self._path.iterdir() if self._path.is_dir() else ():
            path.unlink()

    def _make(self) -> None:
        """Only where something is written: nothing is on a full disk, and the folder is moved away with a store that is
        set aside."""
        self._path.mkdir(exist_ok=True)

    def path(self, name: FileName) -> Path:
        return self._path / str(name)

    def write_journal(self, header: Header, commits: Sequence[Commit]) -> Made:
        """Raises OSError; then nothing is left of it."""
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
        """What `write` writes to a path, under the name of the header that it returns. Raises what it raises, and
        OSError."""
        temporary = self._path / "checkpoint"
        self._make()
        try:
            header = await write(temporary)
            return await asyncio.to_thread(self._named, temporary, header)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise

    def enter(self, made: Made) -> None:
        """It is to be shipped."""
        self.files[made.name] = made
        self.damaged.discard(made.name)

    async def read(self, made: Made) -> AsyncIterator[bytes]:
        """Its bytes; the last ones only where all are right. Raises OSError, and then the file counts as damaged."""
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
            if error.errno not in _PASSING and self.files.get(made.name) is made and made.name not in self.damaged:
                self.damaged.add(made.name)
                log.warning(event("copy is damaged here", name=made.name, reason=error, action="making a checkpoint"))
            raise

    def keep_only(self, names: Iterable[FileName]) -> None:
        """Give up all other files."""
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
