"""Convert stat(2) results to DFS attributes."""

from __future__ import annotations

import os
import stat
from hashlib import blake2b
from typing import Final

from dfslib.model import FIRST_EXPORT_INODE, TYPE_BITS, Attr, FileType, InodeId
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor

_TYPES: Final = {bits: kind for kind, bits in TYPE_BITS.items()}
_SECTOR: Final = 512
_VERSION_BYTES: Final = 7
"""Keeps versions positive in clients with signed 64-bit integers."""
_EXPORT_STRIDE: Final = 0x1E3779B97F4A7C15
_DEVICE_STRIDE: Final = 0x12E5BE3D98C4A1F7
"""Arbitrary large odd multipliers that separate the inode numbers of different exports and devices."""
_TICK_S: Final = 0.004
_SETTLE_ATTEMPTS: Final = 5


def version_of(found: os.stat_result) -> int:
    """Derive a file's version from its stat. Every modification changes the ctime, which cannot be set."""
    about = f"{found.st_ino} {found.st_size} {found.st_mtime_ns} {found.st_ctime_ns}"
    return int.from_bytes(blake2b(about.encode(), digest_size=_VERSION_BYTES).digest(), "big")


def is_settled(found: os.stat_result, asked_ns: int) -> bool:
    """Return whether a file's ctime is older than the current clock tick, so that any later change will alter it.

    `asked_ns` is the value of `Disk.time_ns` from just before the stat.
    """
    return found.st_ctime_ns < asked_ns


def settled_stat(descriptor: int, disk: Disk, executor: Executor) -> os.stat_result:
    """Stat a file, waiting briefly until its ctime is in the past so that its version can be relied on.

    A file changed in the current clock tick could change again with the same times. If the file keeps changing, return
    the last result.
    """
    for _ in range(_SETTLE_ATTEMPTS):
        asked_ns = disk.time_ns()
        found = os.fstat(descriptor)
        if is_settled(found, asked_ns):
            break
        executor.event().wait(_TICK_S)
    return found


def _number(found: os.stat_result, export: InodeId, device: int) -> InodeId:
    """Map a file to an inode number that is unique across exports and above those of the DFS tree.

    Clients compare these numbers to detect that two paths are one file. The device is mixed in because Btrfs subvolumes
    repeat inode numbers.
    """
    volume = 0 if found.st_dev == device else found.st_dev * _DEVICE_STRIDE
    return InodeId(FIRST_EXPORT_INODE | (found.st_ino + export * _EXPORT_STRIDE + volume) % FIRST_EXPORT_INODE)


def attr_of(found: os.stat_result, export: InodeId, device: int, target: bytes = b"") -> Attr:
    """Convert a stat result to an `Attr`. Directories get size 0.

    `export` is the export's inode in the DFS tree, `device` that of the exported folder, and `target` a symlink's
    target.
    """
    kind = _TYPES[stat.S_IFMT(found.st_mode)]
    size = found.st_size if kind is FileType.FILE else len(target)
    return Attr(
        ino=_number(found, export, device),
        type=kind,
        mode=stat.S_IMODE(found.st_mode),
        uid=found.st_uid,
        gid=found.st_gid,
        nlink=found.st_nlink,
        size=size,
        allocated=min(size, found.st_blocks * _SECTOR) if kind is FileType.FILE else 0,
        atime_ns=found.st_atime_ns,
        mtime_ns=found.st_mtime_ns,
        ctime_ns=found.st_ctime_ns,
        version=version_of(found),
        rdev=found.st_rdev,
        target=target,
    )
