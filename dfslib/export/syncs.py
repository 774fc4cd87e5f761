"""Syncs of a folder's files, and the verifier by which a writer learns that what he has not synced may be lost.

Each request opens its file anew, and the kernel tells a new descriptor of no error that another one was told of. Nor
does it tell anybody what it had in memory when the power went. See `verifier` in wire/exports.py.
"""

from __future__ import annotations

import os
from hashlib import blake2b
from itertools import count
from typing import Final

from dfslib.runtime.boot import boot_id
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor

_LOCKS: Final = 256
"""Files share them by their inodes: many more than there are threads."""


class FolderSyncs:
    """For any thread."""

    def __init__(self, disk: Disk, executor: Executor) -> None:
        """Raises OSError."""
        self._disk = disk
        self.verifier = 1 + int.from_bytes(blake2b(boot_id().encode(), digest_size=7).digest())
        """To be read before a write, and after a sync."""
        self._later_verifiers = count(disk.time_ns())
        """None is one that an earlier process has had."""
        self._locks = [executor.lock() for _ in range(_LOCKS)]

    def sync(self, file: int) -> None:
        """As fsync(2). Raises OSError."""
        # One of a file at a time: else this could return before the one that has taken the error has noted it.
        with self._locks[os.fstat(file).st_ino % _LOCKS]:
            try:
                self._disk.sync_file(file)
            except OSError:
                self.verifier = next(self._later_verifiers)
                raise
