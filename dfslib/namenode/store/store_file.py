"""Detects that another program has written to an open store's file, or has deleted or replaced it.

LMDB notices neither, and reads whatever the file holds.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dfslib.namenode.store.environment import DATA
from dfslib.tree.transactions.engine import DamagedMetadata


class WrittenByOthers(DamagedMetadata):
    """Another program has written to the store's file: its mtime differs from that of the engine's last write."""


class StoreFile:
    """Watches an open store's LMDB file for modification, deletion or replacement by other programs.

    Any thread may call `require_untouched`. Every method raises OSError.
    """

    def __init__(self, folder: Path) -> None:
        self._name = str(folder / DATA)
        self.fd: Final = os.open(self._name, os.O_RDONLY | os.O_CLOEXEC)
        status = os.fstat(self.fd)
        self._inode = status.st_ino
        self._written_ns: int | None = status.st_mtime_ns
        """The time of the engine's last write. None during a write, and after `stop_watching`."""

    def require_untouched(self) -> None:
        """Raise WrittenByOthers if the file's mtime has changed since the engine's last write."""
        written_ns = self._written_ns
        if written_ns is None or os.fstat(self.fd).st_mtime_ns == written_ns:
            return
        if self._written_ns == written_ns:  # otherwise the engine has started a write meanwhile
            raise WrittenByOthers(f"another program has written to {DATA}")

    def is_in_place(self) -> bool:
        """Return whether the store's path still refers to the open file. Raises WrittenByOthers if it was modified."""
        try:
            status = os.stat(self._name)  # noqa: PTH116 - before each commit
        except FileNotFoundError:
            return False
        if status.st_ino != self._inode:
            return False
        if status.st_mtime_ns != self._written_ns:
            self.require_untouched()
        return True

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Mark the block as the engine's own write, and record the new mtime after it. Raises WrittenByOthers."""
        self.require_untouched()
        was_untouched, self._written_ns = self._written_ns is not None, None
        try:
            yield
        finally:
            if was_untouched:
                self._written_ns = os.fstat(self.fd).st_mtime_ns

    def stop_watching(self) -> None:
        """Stop raising WrittenByOthers, because the store is served despite a foreign write."""
        self._written_ns = None

    def close(self) -> None:
        os.close(self.fd)
