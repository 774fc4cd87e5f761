"""Finds the sessions of killed mounts on this host, so that the next mount of the same cluster can end them.

Otherwise their locks would block other clients for the whole grace period. Each mount writes its session id to a file
and holds a lock on it, which ends with its process.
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


class DeadSessions:
    """The session files of one cluster's mounts, kept in the first of `folders` that this user may write to.

    Without such a folder, nothing is recorded or found. `url` is the namenode's URL as given to the mount.
    """

    def __init__(self, folders: Sequence[Path], url: str) -> None:
        self._folder = next((made for folder in folders if (made := _own_folder(folder)) is not None), None)
        self._url = url
        self._file: int | None = None
        self._path: Path | None = None
        self._found: list[Path] = []

    def find(self) -> list[str]:
        """Return the session ids of up to DEAD_MAX dead mounts."""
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
        """Delete the files of the sessions that `find` returned, once the namenode has ended them."""
        for path in self._found:
            with suppress(OSError):  # the session is then reported again
                path.unlink()
        self._found = []

    def note(self, session: str) -> None:
        """Record this mount's current session."""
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
            log.warning(event("cannot record the session id", folder=self._folder, reason=error))

    def remove(self) -> None:
        """Delete this mount's file, because the namenode has ended its session."""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()

    def close(self) -> None:
        """Unlock this mount's file. Unless it was removed, the next mount reports the session as dead."""
        if self._file is not None:
            os.close(self._file)
            self._file = self._path = None


def _own_folder(folder: Path) -> Path | None:
    """Create a private subfolder, or return None. It must be private because a session id allows ending the session."""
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
    """Return the lines of a session file if its process is dead, and no lines otherwise."""
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return file.read(_LONGEST).decode("utf-8", "replace").split("\n")
    except OSError:
        return []
