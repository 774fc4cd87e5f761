"""Prevent creating a volume on the bare mount point of an unmounted disk.

Such a directory looks like a new, empty disk. The evidence that it is not comes from /etc/fstab, and from a marker file
in the user's state directory for each mount point that has held a volume.
"""

from __future__ import annotations

import logging
import os
import re
from hashlib import blake2b
from pathlib import Path
from typing import Final

from dfslib.errors import ForeignVolume
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.volume")

_FSTAB: Final = Path("/etc/fstab")
_MOUNTINFO: Final = Path("/proc/self/mountinfo")
_ESCAPE: Final = re.compile(rb"\\([0-3][0-7]{2})")


class MountPoints:
    """Detects unmounted disks. `state` is the directory for marker files, or None if the user has none."""

    def __init__(self, state: Path | None, fstab: Path = _FSTAB, mountinfo: Path = _MOUNTINFO) -> None:
        self._state = state
        self._fstab = fstab
        self._mountinfo = mountinfo

    def require_mounted(self, root: Path) -> None:
        """Raise ForeignVolume if `root` is at or below a known mount point where nothing is mounted."""
        listed = {Path(os.path.realpath(point)) for point in _column(self._fstab, 1) if point.is_absolute()}
        for folder in self._up_to_mount(root)[:-1]:
            note = self._note(folder)
            if folder in listed:
                why, remedy = f"{self._fstab} lists it", f"remove it from {self._fstab}"
            elif note is not None and os.path.lexists(note):
                why, remedy = "a datanode's disk was mounted there", f"delete {note}"
            else:
                continue
            raise ForeignVolume(
                f"nothing is mounted at {folder}, but {why}. Mount the disk. To store blocks on the file system "
                f"underneath instead, {remedy}",
                str(root),
            )

    def remember(self, root: Path, disk: Disk) -> None:
        """Record the mount point of the volume at `root`."""
        for point in self._up_to_mount(root)[-1:]:
            note = self._note(point)
            if note is None or point == point.parent or os.path.lexists(note):
                continue
            try:
                note.parent.mkdir(parents=True, exist_ok=True)
                disk.replace_file(note, os.fsencode(point) + b"\n")
            except OSError as error:  # normal in a container, where the folder is always a mount point
                log.debug(event("cannot record the mount point", path=point, reason=error))

    def _up_to_mount(self, root: Path) -> list[Path]:
        """Return `root` and its parents up to the first mount point, or nothing if mounts are unknown."""
        real, mounted = Path(os.path.realpath(root)), _column(self._mountinfo, 4)
        folders = [real, *real.parents]
        return next((folders[: at + 1] for at, folder in enumerate(folders) if folder in mounted), [])

    def _note(self, point: Path) -> Path | None:
        name = f"mount-point-{blake2b(os.fsencode(point), digest_size=8).hexdigest()}"
        return None if self._state is None else self._state / name


def _column(table: Path, index: int) -> set[Path]:
    """Return the paths in one column of a table in the format of fstab(5). A missing table is empty."""
    try:
        rows = [line.split() for line in table.read_bytes().splitlines()]
    except (FileNotFoundError, PermissionError):
        return set()
    fields = (row[index] for row in rows if len(row) > index and not row[0].startswith(b"#"))
    return {Path(os.fsdecode(_ESCAPE.sub(lambda found: bytes([int(found[1], 8)]), field))) for field in fields}
