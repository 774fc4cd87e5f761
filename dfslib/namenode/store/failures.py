"""Classifies the errors of LMDB and of transactions: damage, a failed disk, a full disk or a limit."""

from __future__ import annotations

import errno
import struct
from pathlib import Path
from typing import Final

import lmdb
import msgspec

from dfslib.errors import DfsError, InputOutput, NoSpace
from dfslib.runtime.disk import NO_DESCRIPTORS, Disk
from dfslib.tree.transactions.engine import DamagedMetadata

FULL_BYTES: Final = 1 << 20
"""A disk with less free space than this counts as full after a failed write."""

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
"""LMDB errors that occur with an intact file. All others indicate damaged pages or a failed disk."""
DAMAGE: Final = (lmdb.Error, msgspec.DecodeError, struct.error, DamagedMetadata)
"""What a transaction may raise when it reads damaged data."""


def is_disk_failure(error: Exception) -> bool:
    """Return whether an error means that the disk has failed, such as EIO or EROFS from LMDB or from the log.

    LMDB's ENOSPC counts too: unless the disk is really full, it reports an earlier write that failed.
    """
    if isinstance(error, OSError):
        return error.errno not in (None, errno.ENOMEM, *NO_DESCRIPTORS)
    return type(error) in (lmdb.Error, lmdb.ReadonlyError, lmdb.DiskError)


def is_full(folder: Path, disk: Disk) -> bool:
    """Return whether the disk is full. LMDB reports the resulting short write as EIO, so its error does not say."""
    try:
        return free_bytes(folder, disk) < FULL_BYTES
    except OSError:
        return False


def free_bytes(file: Path | int, disk: Disk) -> int:
    """Return the free space of the file system that holds `file`. Raises OSError."""
    space = disk.space(file)
    return space.f_bavail * space.f_frsize


def caller_error(error: Exception) -> DfsError:
    """Convert an error that is not a sign of damage into the error for callers."""
    if isinstance(error, lmdb.MapFullError):
        return NoSpace("the namenode cannot map more metadata: try again, or raise its limit on address space")
    if isinstance(error, lmdb.DiskError):
        return NoSpace("the namenode's disk is full")
    return InputOutput(f"the metadata store failed: {error}")
