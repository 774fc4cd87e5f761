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

_TURNS: Final = 256
"""Files share them by their numbers: many more than there are threads."""


class Syncs:
    """For any thread."""

    def __init__(self, disk: Disk, executor: Executor) -> None:
        """Raises OSError."""
        self._disk = disk
        self._verifiers = count(1 + int.from_bytes(blake2b(boot_id().encode(), digest_size=7).digest()))
        self.verifier = next(self._verifiers)
        """To be read before a write, and behind a sync."""
        self._turns = [executor.lock() for _ in range(_TURNS)]

    def sync(self, file: int) -> None:
        """As fsync(2). Raises OSError."""
        # One of a file at a time: else this could return before the one that has taken the error has noted it.
        with self._turns[os.fstat(file).st_ino % _TURNS]:
            try:
                self._disk.sync_file(file)
            except OSError:
                self.verifier = next(self._verifiers)
                raise
