"""The newest metadata position (wire/positions.py) ever archived on this volume.

It is stored as the name of an empty file in the volume's root, so it survives loss of the archive files, and the
datanode can still detect a namenode whose metadata was rolled back. If an archive file is newer than this marker, it
was stored by a release that did not record positions, and the position is unknown.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import Final

from dfslib.errors import InvalidArgument
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.wire.positions import parse_position

log = logging.getLogger("dfs.store")

_PREFIX: Final = "position-"


class PositionMarker:
    """An empty file whose name records the newest metadata commit archived on this volume.

    Thread-safe; methods raise OSError.
    """

    def __init__(self, root: Path, archive: Path, disk: Disk, executor: Executor) -> None:
        """Find the newest marker file in `root` and delete outdated ones. `archive` is the metadata archive's
        directory.
        """
        self._root = root
        self._disk = disk
        self._lock = executor.lock()
        names = sorted(entry.name for entry in root.iterdir() if _is_marker(entry.name))
        self._name = names.pop() if names else ""
        if self._name and _newest_mtime_ns(archive) > (root / self._name).stat().st_mtime_ns:
            log.info(event("archive position unknown", reason="a file was stored without a position", was=self._name))
            names.append(self._name)
            self._name = ""
        self.is_known = bool(self._name) or not _newest_mtime_ns(archive)
        """Whether `value` covers every file in the archive."""
        for name in names:
            (root / name).unlink()

    @property
    def value(self) -> str:
        """The position (ID) of the newest metadata commit archived on this volume, or "" if none is recorded."""
        return self._name.removeprefix(_PREFIX)

    def record(self, position: str) -> None:
        """Durably record that the archive covers the metadata commits up to `position`. "" means unknown."""
        with self._lock:
            name = f"{_PREFIX}{position}" if position else ""
            if name and self._name >= name:
                os.utime(self._root / self._name)  # keep the marker newer than the archive; a power cut may undo this
                return
            if name:  # always create a new file: a renamed marker keeps its old mtime, and a leftover may not be synced
                (self._root / name).unlink(missing_ok=True)
                os.close(os.open(self._root / name, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644))
            if self._name:
                (self._root / self._name).unlink(missing_ok=True)
            self._disk.sync_directory(self._root)
            self._name, self.is_known = name, bool(name)


def _is_marker(name: str) -> bool:
    try:
        parse_position(name.removeprefix(_PREFIX))
    except InvalidArgument:
        return False
    return name.startswith(_PREFIX)


def _newest_mtime_ns(folder: Path) -> int:
    return max((entry.stat().st_mtime_ns for entry in folder.iterdir()), default=0)
