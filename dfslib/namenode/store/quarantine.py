"""Moves a damaged store into a folder of its own. It is never deleted.

Its log and unsent archive files move with it: they are independent of the damage, and may have commits that no datanode
has.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from dfslib.migrations.format_7_log import OLD_FILES
from dfslib.namenode.replication.log.local import FOLDER as LOG
from dfslib.namenode.store.environment import DATA, LOCKS
from dfslib.runtime.disk import Disk

PREFIX: Final = "damaged-"
REASON: Final = "reason.txt"


def quarantine_store(folder: Path, reason: str, time_ns: int, disk: Disk, others: tuple[str, ...] = ()) -> Path:
    """Durably move the store, its log and the folders in `others` to a new folder, and return that. Raises OSError.

    The store moves after `others` and before its log, so after a crash it is found damaged again, or missing.
    """
    aside = _make(folder, time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time_ns / 1e9)))
    disk.replace_file(aside / REASON, f"{reason}\n".encode())
    for name in (*others, LOCKS, DATA, LOG, *OLD_FILES):
        if (folder / name).exists():
            (folder / name).rename(aside / name)
    disk.sync_directory(aside)
    disk.sync_directory(folder)
    return aside


def _make(folder: Path, stamp: str) -> Path:
    number = 1
    while True:
        path = folder / (f"{PREFIX}{stamp}" if number == 1 else f"{PREFIX}{stamp}-{number}")
        try:
            path.mkdir()
        except FileExistsError:
            number += 1
        else:
            return path
