"""What stat(2) says of a file, as attributes of the tree."""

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
"""JavaScript and others have signed numbers."""
_APART: Final = 0x1E3779B97F4A7C15
_VOLUMES_APART: Final = 0x12E5BE3D98C4A1F7
"""Any large odd numbers."""
_TICK_S: Final = 0.004
_TURNS: Final = 5


def version_of(found: os.stat_result) -> int:
    """Another one for any other content: what changes a file changes its ctime, which nobody can set."""
    about = f"{found.st_ino} {found.st_size} {found.st_mtime_ns} {found.st_ctime_ns}"
    return int.from_bytes(blake2b(about.encode(), digest_size=_VERSION_BYTES).digest(), "big")


def is_settled(found: os.stat_result, asked_ns: int) -> bool:
    """Whether any later change shows in its times. `asked_ns`: what `Disk.time_ns` said before."""
    return found.st_ctime_ns < asked_ns


def settled_stat(descriptor: int, disk: Disk, executor: Executor) -> os.stat_result:
    """Of a file whose version is going to be relied on: one that was changed in this very moment could change again,
    and look the same. What never comes to rest is told as it is."""
    for _ in range(_TURNS):
        asked_ns = disk.time_ns()
        found = os.fstat(descriptor)
        if is_settled(found, asked_ns):
            break
        executor.event().wait(_TICK_S)
    return found


def _number(found: os.stat_result, export: InodeId, device: int) -> InodeId:
    """Another one for each file of an export. Those of other exports begin elsewhere, and those of the tree lie below:
    clients go by them to see whether two paths lead to one file. Subvolumes of Btrfs have the same numbers each, and
    other devices."""
    volume = 0 if found.st_dev == device else found.st_dev * _VOLUMES_APART
    return InodeId(FIRST_EXPORT_INODE | (found.st_ino + export * _APART + volume) % FIRST_EXPORT_INODE)


def attr_of(found: os.stat_result, export: InodeId, device: int, target: bytes = b"") -> Attr:
    """`export`: the inode of the folder in the tree. `device`: on which the folder itself is. `target`: of a symbolic
    link. Directories have no size."""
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
