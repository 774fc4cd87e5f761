"""Fsync of exported files, and the write verifier that shows a client that its unsynced writes may be lost.

Each request reopens its file, and the kernel does not repeat to a new descriptor an error that it has reported to
another. Nor does it report data lost in a power cut. So the verifier changes at each reboot and each failed sync. See
`verifier` in wire/exports.py.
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
"""Lock stripes, chosen by inode number; far more than there are threads."""


class FolderSyncs:
    """Syncs the files of one exported folder, and maintains its NFS-style write verifier. Thread-safe.

    The verifier changes whenever unsynced writes may have been lost.
    """

    def __init__(self, disk: Disk, executor: Executor) -> None:
        self._disk = disk
        self.verifier = 1 + int.from_bytes(blake2b(boot_id().encode(), digest_size=7).digest())
        """Read it before a write and after a sync."""
        self._later_verifiers = count(disk.time_ns())
        """Starts at the current time, so that no value repeats one of an earlier process."""
        self._locks = [executor.lock() for _ in range(_LOCKS)]

    def sync(self, file: int) -> None:
        """Fsync a file. On failure, raise OSError and change the write verifier, so that clients detect lost writes."""
        # Serialize per file, or this could succeed before a concurrent sync that got the error changes the verifier.
        with self._locks[os.fstat(file).st_ino % _LOCKS]:
            try:
                self._disk.sync_file(file)
            except OSError:
                self.verifier = next(self._later_verifiers)
                raise
