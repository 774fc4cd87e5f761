"""The file of an open store, and whether anybody but its engine has written into it, or has taken its name.

LMDB reads the file as it is at that moment, and notices neither.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dfslib.namenode.metadata.engine import DamagedMetadata
from dfslib.namenode.store.environment import DATA


class WrittenByOthers(DamagedMetadata):
    """The file's time is not that of the engine's last write."""


class StoreFile:
    """`require_untouched` is for any thread. Each method raises OSError."""

    def __init__(self, folder: Path) -> None:
        self._name = str(folder / DATA)
        self.fd: Final = os.open(self._name, os.O_RDONLY | os.O_CLOEXEC)
        status = os.fstat(self.fd)
        self._inode = status.st_ino
        self._written_ns: int | None = status.st_mtime_ns
        """When the engine has written last; None while it writes, and behind `give_up_watching`."""

    def require_untouched(self) -> None:
        """Raises WrittenByOthers."""
        written_ns = self._written_ns
        if written_ns is None or os.fstat(self.fd).st_mtime_ns == written_ns:
            return
        if self._written_ns == written_ns:  # else the engine has begun to write meanwhile
            raise WrittenByOthers(f"somebody else has written into {DATA}")

    def is_in_place(self) -> bool:
        """Whether it has its name still. Raises as `require_untouched`, with one call of the system for both."""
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
        """Around each write of the engine's. Raises as `require_untouched`."""
        self.require_untouched()
        was_untouched, self._written_ns = self._written_ns is not None, None
        try:
            yield
        finally:
            if was_untouched:
                self._written_ns = os.fstat(self.fd).st_mtime_ns

    def give_up_watching(self) -> None:
        """Others have written, and the store is served all the same: WrittenByOthers is raised no more."""
        self._written_ns = None

    def close(self) -> None:
        os.close(self.fd)
