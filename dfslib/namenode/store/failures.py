"""What it means when LMDB, or a function that reads it, raises something."""

from __future__ import annotations

import errno
import struct
from pathlib import Path
from typing import Final

import lmdb
import msgspec

from dfslib.errors import DfsError, InputOutput, NoSpace
from dfslib.namenode.metadata.engine import DamagedMetadata
from dfslib.runtime.disk import NO_DESCRIPTORS, Disk

FULL_BYTES: Final = 1 << 20
"""Less is free on a disk on which a write has just been cut short."""

NO_DAMAGE: Final = (
    lmdb.MapFullError,
    lmdb.DiskError,
    lmdb.ReadersFullError,
    lmdb.MemoryError,
    lmdb.TxnFullError,
    lmdb.BadValsizeError,
    lmdb.LockError,
    lmdb.TlsFullError,
    lmdb.InvalidParameterError,
)
"""What LMDB raises where its file is right. All else tells of pages that are none, or of a disk that has failed."""
DAMAGE: Final = (lmdb.Error, msgspec.DecodeError, struct.error, DamagedMetadata)
"""What a function raises that reads a store, where what it reads is not what was written."""


def is_of_the_disk(error: Exception) -> bool:
    """Return whether an error means that the disk has failed, such as EIO or EROFS from LMDB or from the log.

    LMDB's ENOSPC counts too: unless the disk is really full, it reports an earlier write that failed.
    """
    if isinstance(error, OSError):
        return error.errno not in (None, errno.ENOMEM, *NO_DESCRIPTORS)
    return type(error) in (lmdb.Error, lmdb.ReadonlyError, lmdb.DiskError)


def is_full(folder: Path, disk: Disk) -> bool:
    """LMDB tells a write that was cut short as EIO, and a full disk cuts writes short."""
    try:
        return free_bytes(folder, disk) < FULL_BYTES
    except OSError:
        return False


def free_bytes(file: Path | int, disk: Disk) -> int:
    """On the file system that has it. Raises OSError."""
    space = disk.space(file)
    return space.f_bavail * space.f_frsize


def for_callers(error: Exception) -> DfsError:
    """Of what is no damage."""
    if isinstance(error, lmdb.MapFullError):
        return NoSpace("the namenode cannot map more metadata: try again, or raise its limit on address space")
    if isinstance(error, lmdb.DiskError):
        return NoSpace("the namenode's disk is full")
    return InputOutput(f"the metadata store failed: {error}")
