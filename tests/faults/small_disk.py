"""A small disk of a server's own: an ext4 file system in a file, which can be filled or fail. Needs root."""

from __future__ import annotations

import fcntl
import os
import shutil
import struct
import subprocess
from pathlib import Path

from dfslib.runtime.system import DISK
from tests.cluster.harness.loop_mounts import attach, detach
from tests.cluster.harness.real_cluster import Server

AVAILABLE = os.geteuid() == 0 and shutil.which("mkfs.ext4") is not None
_SIZE_BYTES = 1 << 30
_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, 2
"""EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH (linux/ext4.h)."""


class SmallDisk:
    """Made before the server starts; `close` unmounts it after the server has ended."""

    def __init__(self, server: Server, folder: Path) -> None:
        self.server = server
        self._mount = folder / f"disk-of-{server.name}"
        self._mount.mkdir()
        self._image = image = folder / f"disk-of-{server.name}.img"
        with image.open("wb") as file:
            file.truncate(_SIZE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-F", str(image)], check=True)
        attach(image, self._mount)
        variable = "DFS_FS_ROOT" if "DFS_FS_ROOT" in server.env else "DFS_DB_PATH"
        server.env[variable] = str(self._mount / "folder")
        self._ballast = self._mount / "ballast"

    def fill(self, left_bytes: int = 8 << 20) -> None:
        """Leave that much: less than what a datanode keeps in reserve."""
        disk = os.statvfs(self._mount)
        with self._ballast.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, max(1, disk.f_bavail * disk.f_frsize - left_bytes))

    def free(self) -> None:
        """For good: else a power cut brings the ballast back."""
        self._ballast.unlink(missing_ok=True)
        DISK.sync_directory(self._mount)

    def fail(self) -> None:
        """From now on all that is asked of it fails with EIO, and what was not synced is lost."""
        folder = os.open(self._mount, os.O_RDONLY)
        try:
            fcntl.ioctl(folder, _SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
        finally:
            os.close(folder)

    def mend(self) -> None:
        """Once the server has ended: it is mounted anew, when the processes that the server has begun are gone, too."""
        detach(self._image, self._mount)
        attach(self._image, self._mount)

    def close(self) -> None:
        """Lazily: a process that the server has begun may still use it. A mount that stays fails the next run of
        pytest, which removes this one's folders."""
        subprocess.run(["umount", "--lazy", str(self._mount)], check=False)
