"""Temporary files for backups that are being downloaded or uploaded. Leftovers are deleted at the next start."""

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
from dfslib.namenode.recovery.restore.from_backup import Backup, examine
from dfslib.namenode.recovery.startup.verifier import Written
from dfslib.namenode.store.checker import CheckFailed
from dfslib.namenode.store.checkpoint_format import HEADER_BYTES, Damaged, Header, TooNew, read_header
from dfslib.version import too_new

FOLDER: Final = "backups"
AT_ONCE: Final = 4
"""Each file may be as large as the metadata."""
PIECE_BYTES: Final = 1 << 20
PIECE_S: Final = 60
"""A client that transfers less than one piece in this time is disconnected."""


class Made(NamedTuple):
    """A backup that is ready to be sent. The file is unlinked already, so closing it frees its space."""

    file: BinaryIO
    size: int
    sha256: bytes
    header: Header
    files: int


class BackupFiles:
    def __init__(
        self, folder: Path, about: Callable[[], Header], write: Callable[[Header, Path], Awaitable[Written]]
    ) -> None:
        """Keep temporary backup files in `folder`, which nothing else may use.

        `write` writes a checkpoint with the header that `about` returns.
        """
        self._folder = folder
        self._about = about
        self._write = write
        self._numbers = count()
        self._active = 0

    def begin(self) -> None:
        """Delete the temporary backup files that an earlier process left. Raises OSError."""
        if self._folder.exists():
            shutil.rmtree(self._folder)

    @asynccontextmanager
    async def made(self) -> AsyncIterator[Made]:
        """Yield a new backup with every acknowledged change. Raises Unavailable, InputOutput or OSError."""
        with self._temporary_path() as path:
            try:
                written = await self._write(self._about(), path)
            except CheckFailed as error:
                raise InputOutput(f"cannot create a backup: {error}") from error
            with path.open("rb") as file:
                path.unlink()
                digest = await asyncio.to_thread(hashlib.file_digest, file, "sha256")
                size = file.tell()
                file.seek(0)
                yield Made(file, size, digest.digest(), written.header, written.files)

    @asynccontextmanager
    async def taken(self, body: AsyncIterator[bytes]) -> AsyncIterator[Backup]:
        """Receive and check an uploaded backup.

        Raises InvalidArgument if it is damaged or not a backup, IncompleteBody, Unavailable, OSError, and the errors of
        `body`.
        """
        with self._temporary_path() as path:
            try:
                with path.open("wb") as file:
                    await _receive(body, file, path)
                backup = await asyncio.to_thread(examine, path)
            except TooNew as error:
                raise InvalidArgument(too_new("the backup", error.format)) from error
            except Damaged as error:
                raise InvalidArgument(f"the file is damaged, or is not a backup: {error}") from error
            yield backup

    @contextmanager
    def _temporary_path(self) -> Iterator[Path]:
        """Yield a temporary file's path, and delete the file afterwards.

        Raises Unavailable if too many backups are in progress.
        """
        if self._active >= AT_ONCE:
            raise Unavailable(f"{self._active} backups are being created or restored: try again later")
        self._active += 1
        path = self._folder / str(next(self._numbers))
        try:
            self._folder.mkdir(exist_ok=True)
            yield path
        finally:
            self._active -= 1
            path.unlink(missing_ok=True)


async def _receive(body: AsyncIterator[bytes], file: BinaryIO, path: Path) -> None:
    """Write the body to the file. Fails early if it does not start with a valid header."""
    loop = asyncio.get_running_loop()
    size = due = 0
    try:
        async with asyncio.timeout(PIECE_S) as timeout:
            async for piece in body:
                await asyncio.to_thread(file.write, piece)
                before, size = size, size + len(piece)
                if before < HEADER_BYTES <= size:
                    file.flush()
                    with path.open("rb") as begun:
                        read_header(begun)
                if size - due >= PIECE_BYTES:
                    due = size
                    timeout.reschedule(loop.time() + PIECE_S)
    except TimeoutError:
        raise IncompleteBody(f"less than {PIECE_BYTES} bytes of the backup arrived in {PIECE_S} s") from None
