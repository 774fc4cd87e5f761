"""The layout of the plugin's directory (`--folder`).

    known.json                 the volumes that this host has seen
    lost+found/NAME/PROCESS-N  the unflushed data of a fenced mount whose token cannot store it in the cluster
    mount.log                  the log of the mount processes
    processes/PROCESS          the socket of each mount process, named by a random id, and touched every second
    volumes/NAME/PROCESS-N     a mount point

No mount point is used twice, and each is removed when it is unmounted. So a container that starts late fails, and does
not write to the host's disk.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.mount.fuse.mounting import unmount
from dfslib.runtime.mount_table import is_mounted

PROCESS_ID_BYTES: Final = 8
_MOUNTPOINT: Final = re.compile(r"([0-9a-f]{16})-[0-9]+")


class Folder(NamedTuple):
    path: Path

    @property
    def known(self) -> Path:
        return self.path / "known.json"

    @property
    def log(self) -> Path:
        return self.path / "mount.log"

    @property
    def sockets(self) -> Path:
        return self.path / "processes"

    def mountpoint(self, name: str, process: str, number: int) -> Path:
        return self.path / "volumes" / name / f"{process}-{number}"

    def lost_found(self, mountpoint: Path) -> Path:
        return self.path / "lost+found" / mountpoint.parent.name / mountpoint.name

    def mountpoints(self, name: str | None = None) -> dict[str, list[Path]]:
        """Return the mount points of a volume, or of all, by the id of their process. No mount is accessed."""
        volumes = self.path / "volumes"
        found: dict[str, list[Path]] = {}
        for parent in _entries(volumes) if name is None else [volumes / name]:
            for path in _entries(parent):
                if match := _MOUNTPOINT.fullmatch(path.name):
                    found.setdefault(match[1], []).append(path)
        return found

    def processes(self) -> set[str]:
        """Return the ids of the mount processes that have a socket. Some may be dead."""
        return {path.name for path in _entries(self.sockets)}

    def touch_socket(self, process: str) -> None:
        """Record that a mount process is running. Blocks."""
        with contextlib.suppress(OSError):  # the record then shows an earlier time, which is still true
            os.utime(self.sockets / process)

    def take_socket(self, process: str) -> int | None:
        """Remove a dead process's socket. Return when it was last touched, or None if it is already gone."""
        try:
            touched_ns = (self.sockets / process).stat().st_mtime_ns
            (self.sockets / process).unlink()
        except FileNotFoundError:
            return None
        return touched_ns

    def forget(self, name: str) -> None:
        """Remove the empty directory of a removed volume."""
        with contextlib.suppress(OSError):  # it is missing, or holds the dead mount of a fenced container
            (self.path / "volumes" / name).rmdir()


def remove_mountpoint(path: Path) -> None:
    """Unmount, even if the mount is busy, and remove the directory. Blocks. Raises InputOutput or OSError.

    Removing it also detaches the copies of the mount in other mount namespaces.
    """
    if is_mounted(path):
        unmount(path, lazy=True)
    with contextlib.suppress(FileNotFoundError):
        path.rmdir()


def _entries(directory: Path) -> list[Path]:
    try:
        return list(directory.iterdir())
    except (FileNotFoundError, NotADirectoryError):
        return []
