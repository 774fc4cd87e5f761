"""File systems in image files, for tests of disks that fail. Needs root."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.cluster.harness.real_cluster import wait_until


def attach(image: Path, place: Path) -> None:
    subprocess.run(["mount", "-o", "loop", str(image), str(place)], check=True)


def detach(image: Path, place: Path) -> None:
    """Wait until nobody uses it, and the kernel has nothing of it in memory any more."""
    umount = ["umount", str(place)]
    wait_until(lambda: subprocess.run(umount, capture_output=True).returncode == 0, "nobody uses the disk")
    # A mount namespace that anybody has made meanwhile keeps the file system, and `mount` would give that one again.
    # It is taken from there with its mount point (mount_namespaces(7)).
    place.rmdir()
    place.mkdir()
    devices = ["losetup", "--associated", str(image)]
    wait_until(lambda: not subprocess.check_output(devices), "the file system is gone")
