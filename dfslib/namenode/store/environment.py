"""LMDB's environment of a folder: who has it, and what it syncs."""

from __future__ import annotations

import fcntl
import os
from enum import Enum
from pathlib import Path
from typing import Any, Final

import lmdb

from dfslib.errors import InputOutput, Unavailable
from dfslib.namenode.store.fixed_commit import METAS, forget, go_back
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.local_log import LOG, read_log, remove_log
from dfslib.namenode.store.map_size import initial_map_bytes
from dfslib.namenode.store.reader import Reader
from dfslib.runtime.disk import Disk, write_at

DATA: Final = "data.mdb"
"""LMDB's name for the store."""


class Syncs(Enum):
    """Which commits no power cut takes back."""

    ALL = "all"
    ALL_BUT_LAST = "all but the last one"
    """Which others have: that saves one of two waits for the disk."""
    FIXED = "all up to one of the last"
    """A log in the same folder has the others (fixed_commit.py): that saves both."""
    NONE = "none, nor the store"


def own_folder(path: Path) -> int:
    """Make the folder of a store, and have it alone for as long as what this returns is open. Raises as LmdbEngine."""
    path.mkdir(parents=True, exist_ok=True)
    lock = os.open(path / "owner.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        raise Unavailable("in use by another namenode", str(path)) from None
    return lock


def open_durably(path: Path, disk: Disk, syncs: Syncs = Syncs.ALL) -> Any:
    """LMDB's environment of a folder, whose store is there for good. Where that is `FIXED`, a commit is to be fixed
    before there is another one. Raises OSError, lmdb.Error; InputOutput where it cannot go back to a fixed commit."""
    if damage := go_back(path / DATA, disk):
        raise InputOutput(damage, str(path))
    if syncs is not Syncs.FIXED:
        forget(path / DATA, disk)
    if not (path / DATA).exists():  # it was taken away, and another one is going to begin
        remove_log(path, disk)
    env = lmdb.open(
        str(path),
        map_size=initial_map_bytes(path / DATA),
        max_spare_txns=8,
        # The event loop waits for each page that a lookup finds cold, and the kernel would read a hundred with it. The
        # process that reads all of the store for a check or a checkpoint has a map of its own, and reads ahead.
        readahead=False,
        metasync=syncs is Syncs.ALL,
        sync=syncs in (Syncs.ALL, Syncs.ALL_BUT_LAST),
    )
    try:
        if not env.info()["last_txnid"]:
            _rewrite_metas(path / DATA, env.stat()["psize"])
        disk.sync_directory(path)  # LMDB syncs its file, never the entry that names it
        disk.sync_directory(path.absolute().parent)
    except BaseException:
        env.close()
        raise
    return env


def _rewrite_metas(store: Path, page_bytes: int) -> None:
    """Of a store without a commit, so that the first one syncs them: LMDB writes them whole only into a new file, and
    an earlier process may have ended since their sync has failed (runtime/disk.py)."""
    with store.open("r+b") as file:
        write_at(file.fileno(), file.read(METAS * page_bytes), 0)


def absorb_log(path: Path, disk: Disk) -> None:
    """Give a store that nobody has open what a single namenode has left in its log. Ends the same wherever it is broken
    off. Raises as `open_durably` and `read_log`."""
    if not (path / LOG).exists():
        return
    with open_durably(path, disk) as env:
        with Reader(env) as txn:
            commits = read_log(path, LmdbTxn(txn))
        if commits.writes:
            with env.begin(write=True) as txn:
                LmdbTxn(txn).write_commits(commits)
    remove_log(path, disk)
