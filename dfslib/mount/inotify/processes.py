"""Reads from /proc which inodes are watched and which names are in use. Everything here blocks, so use a thread.

It sees the processes of this PID namespace and those below it, and without root only the user's own. Nothing here
accesses a file that it finds, because that could wait for any file system.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from dfslib.model import InodeId
from dfslib.runtime.mount_table import unescaped

Watched = dict[str, set[InodeId]]
"""Inode numbers by device number, as in mountinfo."""

_WATCH: Final = re.compile(rb"^inotify wd:\w+ ino:(\w+) sdev:(\w+)", re.MULTILINE)
_MINOR_BITS: Final = 20
"""fdinfo shows the kernel's own form of a device number. That of a FUSE mount has the major number 0."""


class WatchScanner:
    """Finds the inotify watches of all processes. It skips those that have not run since its last scan."""

    def __init__(self, cpu_time_ns: Callable[[int], int]) -> None:
        self._cpu_time_ns = cpu_time_ns
        self._known: dict[int, tuple[int, Watched]] = {}
        """The CPU time of each process, and its watches after that."""

    def scan(self) -> Watched:
        before, self._known = self._known, {}
        found: Watched = {}
        for pid in _process_ids():
            try:
                used_ns = self._cpu_time_ns(pid)
            except OSError:
                continue
            known = before.get(pid)
            self._known[pid] = known = known if known and known[0] == used_ns else (used_ns, _watches_of(pid))
            for device, inodes in known[1].items():
                found.setdefault(device, set()).update(inodes)
        return found


def _process_ids() -> Iterator[int]:
    own = os.getpid()
    return (pid for name in os.listdir("/proc") if name.isdigit() and (pid := int(name)) != own)  # noqa: PTH208


def _watches_of(pid: int) -> Watched:
    found: Watched = {}
    for number in _inotify_descriptors(pid):
        with suppress(OSError):  # it was closed
            for ino, device in _WATCH.findall(Path(f"/proc/{pid}/fdinfo/{number}").read_bytes()):
                if (minor := int(device, 16)) < 1 << _MINOR_BITS:
                    found.setdefault(f"0:{minor}", set()).add(InodeId(int(ino, 16)))
    return found


def _inotify_descriptors(pid: int) -> list[str]:
    found = []
    with suppress(OSError):  # it has ended, or belongs to another user
        directory = os.open(f"/proc/{pid}/fd", os.O_RDONLY | os.O_DIRECTORY)
        try:
            for number in os.listdir(directory):  # noqa: PTH208
                try:
                    if os.readlink(number, dir_fd=directory) == "anon_inode:inotify":
                        found.append(number)
                except OSError:
                    continue
        finally:
            os.close(directory)
    return found


def names_in_use(device: str) -> set[bytes]:
    """Return the names on the paths of all working directories, and of the mounts on or from this device.

    A name that is not among them belongs to none of those. The kernel reports neither kind of use to a file system.
    """
    paths: set[bytes] = set()
    views: set[tuple[bytes, ...]] = set()
    for pid in (os.getpid(), *_process_ids()):
        with suppress(OSError):
            paths.add(_link(pid, "cwd").removesuffix(b" (deleted)"))
        try:
            view = _link(pid, "ns/mnt"), _link(pid, "root")
        except OSError:
            continue
        if view not in views:
            with suppress(OSError):
                if mountinfo := Path(f"/proc/{pid}/mountinfo").read_bytes():  # a kernel thread may see no mount
                    paths.update(_mounted_paths(mountinfo, device.encode()))
                    views.add(view)
    return {name for path in paths for name in path.split(b"/")}


def _link(pid: int, name: str) -> bytes:
    return bytes(Path(f"/proc/{pid}/{name}").readlink())


def _mounted_paths(mountinfo: bytes, device: bytes) -> Iterator[bytes]:
    """Yield the paths within the device's file system that are mounted somewhere, or have something mounted on them."""
    mounts = [line.split(b" ")[:5] for line in mountinfo.split(b"\n") if line]
    ours = {number: point for number, _, one, _, point in mounts if one == device}
    for number, parent, _, root, point in mounts:
        if number in ours:
            yield os.fsencode(unescaped(os.fsdecode(root)))
        if parent in ours:
            yield os.fsencode(unescaped(os.fsdecode(point.removeprefix(ours[parent]))))
