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

from tests.cluster.harness.loop_mounts import attach, detach
from tests.cluster.harness.real_cluster import wait_until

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
        self._saved = folder / "sick-image"
        self._has_journal = journal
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

    def cut_power(self, *, repair: bool = True) -> None:
        """Keep what is on disk and nothing else, and mount it again. Nobody may use it now.

        With `repair`, a file system without a journal is repaired with e2fsck first.
        """
        root = os.open(self.mount, os.O_RDONLY)
        try:
            fcntl.ioctl(root, _EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)  # else umount would write what is not synced
        finally:
            os.close(root)
        if self._has_journal:
            detach(self._image, self.mount)
        else:  # umount still writes the metadata buffers, so the image is put back as it was before
            self._copy(self._image, self._saved)
            detach(self._image, self.mount)
            self._copy(self._saved, self._image)
            self._saved.unlink()
            if repair:
                done = subprocess.run(["e2fsck", "-fy", str(self._image)], capture_output=True, text=True)
                assert done.returncode in (0, 1), done.stdout[-2000:]
        attach(self._image, self.mount)

    @staticmethod
    def _copy(source: Path, target: Path) -> None:
        subprocess.run(["cp", "--sparse=auto", str(source), str(target)], check=True)

    def close(self) -> None:
        if self.mount.is_mount():  # not if `cut_power` has failed
            detach(self._image, self.mount)
        # The loop device lets go of the image a moment later.
        wait_until(lambda: subprocess.run(["umount", str(self._host)]).returncode == 0, "the image is free")
