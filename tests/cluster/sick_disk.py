"""A disk that fails to write, for the kernel's own ext4: its image lies in a small file system that is filled.

Needs root.

What the image has no room for fails as on a bad disk, after write(2) has succeeded; what lies there is still replaced.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import struct
import subprocess
from pathlib import Path

from tests.cluster.loop_mounts import attach, detach
from tests.cluster.real_cluster import wait_until

AVAILABLE = os.geteuid() == 0 and shutil.which("mkfs.ext4") is not None
_IMAGE_BYTES = 512 << 20
_ROOM_BYTES = 96 << 20
_EXT4_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = struct.pack("I", 2)


class SickDisk:
    """`mount` is where it is mounted. `close` needs that nobody uses it any more."""

    def __init__(self, folder: Path, *, journal: bool) -> None:
        self.mount = folder / "sick"
        self._host = folder / "sick-host"
        for path in (self.mount, self._host):
            path.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={_ROOM_BYTES}", "tmpfs", str(self._host)], check=True)
        self.ballast = self._host / "ballast"
        """The disk fails while this is there."""
        self._image = image = self._host / "image"
        with image.open("wb") as file:
            file.truncate(_IMAGE_BYTES)
        features = [] if journal else ["-O", "^has_journal"]
        options = "lazy_itable_init=0,lazy_journal_init=0"
        subprocess.run(["mkfs.ext4", "-q", "-F", "-b", "4096", "-E", options, *features, str(image)], check=True)
        attach(image, self.mount)

    def fail(self) -> None:
        """From now on what is written to new places fails."""
        with self.ballast.open("wb", buffering=0) as file:
            for size in (1 << 20, 4096):
                try:
                    while True:
                        file.write(bytes(size))
                except OSError:
                    pass

    def forget_zeros(self) -> None:
        """Places that have only zeros count as new ones. Nobody may write now."""
        subprocess.run(["fallocate", "--dig-holes", str(self._image)], check=True)

    def heal(self) -> None:
        self.ballast.unlink(missing_ok=True)

    def cut_power(self) -> None:
        """What is on disk is there, and nothing else. Nobody may use it now."""
        root = os.open(self.mount, os.O_RDONLY)
        try:
            fcntl.ioctl(root, _EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)  # else umount would write what is not synced
        finally:
            os.close(root)
        detach(self._image, self.mount)
        attach(self._image, self.mount)

    def close(self) -> None:
        detach(self._image, self.mount)
        # The loop device lets go of the image a moment later.
        wait_until(lambda: subprocess.run(["umount", str(self._host)]).returncode == 0, "the image is free")
