"""Sessions of mounts of this host whose process was killed. The next mount of the same cluster has the namenode end
them: else it would keep what they had locked from everybody for as long as a mount may be away.

Each mount has a file with the id of its session, and holds a lock on it that ends with its process.
"""

from __future__ import annotations

import fcntl
import logging
import os
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dfslib.runtime.logs import event
from dfslib.wire.session import DEAD_MAX

log = logging.getLogger("dfs.mount")

_FOLDER: Final = "mounts"
_LONGEST: Final = 1 << 16


class Predecessors:
    """`folders`: the first where this user may write is taken, and without one nothing is known. `url`: as mounts are
    given it."""

    def __init__(self, folders: Sequence[Path], url: str) -> None:
        self._folder = next((made for folder in folders if (made := _own_folder(folder)) is not None), None)
        self._url = url
        self._file: int | None = None
        self._path: Path | None = None
        self._found: list[Path] = []

    def find(self) -> list[str]:
        """The sessions of those that are dead; of many only some."""
        self._found = []
        sessions = []
        for path in _files_in(self._folder):
            if path != self._path and (lines := _left_behind(path)) and lines[:-1] == [self._url]:
                self._found.append(path)
                sessions.append(lines[-1])
                if len(sessions) == DEAD_MAX:
                    break
        return sessions

    def have_ended(self) -> None:
        """The namenode has been told of those that were found."""
        for path in self._found:
            with suppress(OSError):  # then it is told once more
                path.unlink()
        self._found = []

    def note(self, session: str) -> None:
        """This mount's, from now on."""
        if self._folder is None:
            return
        try:
            if self._file is None:
                self._file, name = tempfile.mkstemp(dir=self._folder)
                self._path = Path(name)
                fcntl.flock(self._file, fcntl.LOCK_EX)
            text = f"{self._url}\n{session}".encode()
            os.pwrite(self._file, text, 0)
            os.ftruncate(self._file, len(text))
        except OSError as error:
            log.warning(event("a next mount will not know of this session", folder=self._folder, reason=error))

    def close(self) -> None:
        """The session has ended as it should."""
        if self._file is not None and self._path is not None:
            with suppress(OSError):
                self._path.unlink()
            os.close(self._file)
            self._file = self._path = None


def _own_folder(folder: Path) -> Path | None:
    """Where nobody else reads: who knows a session's id can end it."""
    made = folder / _FOLDER
    try:
        with suppress(FileExistsError):
            folder.mkdir()
            folder.chmod(0o755)  # datanodes may have their sockets there, too
        made.mkdir(mode=0o700, exist_ok=True)
        return made if made.stat().st_uid == os.geteuid() and os.access(made, os.W_OK) else None
    except OSError:
        return None


def _files_in(folder: Path | None) -> list[Path]:
    try:
        return [] if folder is None else list(folder.iterdir())
    except OSError:
        return []


def _left_behind(path: Path) -> list[str]:
    """The lines of a file whose process is dead."""
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return file.read(_LONGEST).decode("utf-8", "replace").split("\n")
    except OSError:
        return []
