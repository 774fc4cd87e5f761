"""Locks a metadata folder and opens its LMDB environment."""

from __future__ import annotations

import fcntl
import os
from enum import Enum
from pathlib import Path
from typing import Any, Final

import lmdb

from dfslib.errors import InputOutput, Unavailable
from dfslib.migrations.format_7_log import remove_old_log, roll_back_unsynced
from dfslib.namenode.replication.log.local import remove_log
from dfslib.namenode.store.map_size import initial_map_bytes
from dfslib.runtime.disk import Disk, write_at

DATA: Final = "data.mdb"
"""LMDB's data file."""
LOCKS: Final = "lock.mdb"
"""LMDB's table of readers. The first process that opens the store recreates it."""
_META_PAGES: Final = 2


class Syncs(Enum):
    """Which LMDB transactions survive a power cut."""

    ALL = "all"
    ALL_BUT_LAST = "all but the last"
    """For a log in a database, which has the last one. It saves one of two syncs."""
    NONE = "none"


def own_folder(path: Path) -> int:
    """Create and lock a metadata folder. Return the descriptor that holds the lock.

    Raises Unavailable if another process holds it, and OSError.
    """
    path.mkdir(parents=True, exist_ok=True)
    lock = os.open(path / "owner.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        raise Unavailable("the metadata folder is in use by another namenode", str(path)) from None
    return lock


def remove_any_log(path: Path, disk: Disk) -> None:
    """Delete the local log of a folder of any format. Raises OSError."""
    remove_log(path, disk)
    remove_old_log(path, disk)


def open_durably(path: Path, disk: Disk, syncs: Syncs = Syncs.ALL) -> Any:
    """Open or create the LMDB environment of a folder, and make its name durable.

    Raises InputOutput, OSError or lmdb.Error.
    """
    if damage := roll_back_unsynced(path / DATA, path / LOCKS, disk):
        raise InputOutput(damage, str(path))
    if not (path / DATA).exists():  # a log that is left belongs to a store that was removed
        remove_any_log(path, disk)
    env = lmdb.open(
        str(path),
        map_size=initial_map_bytes(path / DATA),
        max_spare_txns=8,
        # The event loop waits for each cold page, and readahead would make it wait for a hundred. The process that
        # scans the store for a check or a checkpoint has its own map, with readahead.
        readahead=False,
        metasync=syncs is Syncs.ALL,
        sync=syncs is not Syncs.NONE,
    )
    try:
        if not env.info()["last_txnid"]:
            _rewrite_metas(path / DATA, env.stat()["psize"])
        disk.sync_directory(path)  # LMDB syncs its file, but not the directory entry
        disk.sync_directory(path.absolute().parent)
    except BaseException:
        env.close()
        raise
    return env


def _rewrite_metas(store: Path, page_bytes: int) -> None:
    """Dirty the meta pages of a store without commits, so that the first commit syncs them.

    LMDB writes them whole only into a new file, and an earlier process may have failed to sync them (runtime/disk.py).
    """
    with store.open("r+b") as file:
        write_at(file.fileno(), file.read(_META_PAGES * page_bytes), 0)
