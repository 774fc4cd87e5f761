"""The files of backups while they are given or taken: few at a time, and gone with who asked for them.

What a process leaves that was killed is deleted at the next start.
"""

from __future__ import annotations

import asyncio
import hashlib
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import count
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from dfslib.errors import IncompleteBody, InputOutput, InvalidArgument, Unavailable
from dfslib.migrations import too_new
from dfslib.namenode.recovery.backup import Backup, examine
from dfslib.namenode.recovery.guard import Written
from dfslib.namenode.store.checker import CheckFailed
from dfslib.namenode.store.checkpoint_format import HEADER_BYTES, Damaged, Header, TooNew, read_header

FOLDER: Final = "backups"
AT_ONCE: Final = 4
"""Each may take as much of the disk as the metadata."""
PIECE_BYTES: Final = 1 << 20
PIECE_S: Final = 60
"""A client that sends or takes less than a piece in this time is cut off."""


class Made(NamedTuple):
    """A backup to be sent; the file has no name any more, and is gone when it is closed."""

    file: BinaryIO
    size: int
    sha256: bytes
    header: Header
    files: int


class BackupFiles:
    def __init__(
        self, folder: Path, about: Callable[[], Header], write: Callable[[Header, Path], Awaitable[Written]]
    ) -> None:
        """`folder` is this object's own. `about` is what a checkpoint says of itself that `write` writes now; that
        raises CheckFailed, OSError."""
        self._folder = folder
        self._about = about
        self._write = write
        self._numbers = count()
        self._under_way = 0

    def begin(self) -> None:
        """Delete what an earlier process has left. Raises OSError."""
        if self._folder.exists():
            shutil.rmtree(self._folder)

    @asynccontextmanager
    async def made(self) -> AsyncIterator[Made]:
        """A new backup, of all that was acknowledged before. Raises Unavailable, InputOutput, OSError."""
        with self._place() as path:
            try:
                written = await self._write(self._about(), path)
            except CheckFailed as error:
                raise InputOutput(f"no backup could be made: {error}") from error
            with path.open("rb") as file:
                path.unlink()
                digest = await asyncio.to_thread(hashlib.file_digest, file, "sha256")
                size = file.tell()
                file.seek(0)
                yield Made(file, size, digest.digest(), written.header, written.files)

    @asynccontextmanager
    async def taken(self, body: AsyncIterator[bytes]) -> AsyncIterator[Backup]:
        """A backup that a client sends, read to its end. Raises InvalidArgument where it is none or damaged,
        IncompleteBody, Unavailable, OSError, and what `body` raises."""
        with self._place() as path:
            try:
                with path.open("wb") as file:
                    await _receive(body, file, path)
                backup = await asyncio.to_thread(examine, path)
            except TooNew as error:
                raise InvalidArgument(too_new("the backup", error.format)) from error
            except Damaged as error:
                raise InvalidArgument(f"the file is damaged, or no backup: {error}") from error
            yield backup

    @contextmanager
    def _place(self) -> Iterator[Path]:
        """A name for a file, which is deleted at the end. Raises Unavailable where there are as many as may be."""
        if self._under_way >= AT_ONCE:
            raise Unavailable(f"{self._under_way} backups are made or restored already")
        self._under_way += 1
        path = self._folder / str(next(self._numbers))
        try:
            self._folder.mkdir(exist_ok=True)
            yield path
        finally:
            self._under_way -= 1
            path.unlink(missing_ok=True)


async def _receive(body: AsyncIterator[bytes], file: BinaryIO, path: Path) -> None:
    """What begins as no backup does is not taken to its end."""
    loop = asyncio.get_running_loop()
    size = due = 0
    try:
        async with asyncio.timeout(PIECE_S) as patience:
            async for piece in body:
                await asyncio.to_thread(file.write, piece)
                before, size = size, size + len(piece)
                if before < HEADER_BYTES <= size:
                    file.flush()
                    with path.open("rb") as begun:
                        read_header(begun)
                if size - due >= PIECE_BYTES:
                    due = size
                    patience.reschedule(loop.time() + PIECE_S)
    except TimeoutError:
        raise IncompleteBody(f"less than {PIECE_BYTES} bytes of the backup came in {PIECE_S} s") from None
