"""The interface through which start-up opens a verified store. verifier.py implements it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from dfslib.namenode.recovery.startup.verifier import Remnant
from dfslib.namenode.store.checkpoint_format import FileName


class Gate(Protocol):
    @property
    def remnant(self) -> Remnant | None:
        """What is known about the folder's former store, if that is missing or quarantined. Otherwise None."""
        ...

    async def admit(self) -> bool:
        """Check and open the store. Raises OSError or CheckFailed.

        Returns False, without opening it, if a full check is needed: call `check_first` and then `open`.
        """
        ...

    async def check_first(self) -> None:
        """Check the whole closed store, and quarantine it if it is damaged.

        Raises OSError, CheckFailed, or Unavailable for a newer format.
        """
        ...

    def open(self) -> None:
        """Open or create the store. Raises OSError or DfsError, and must not be retried."""
        ...

    def opened(self, cluster_id: str) -> None:
        """Record that the folder belongs to this cluster and may hold acknowledged changes. Raises OSError."""
        ...

    def aside(self, target: Path) -> Mapping[FileName, Path]:
        """Return the archive files of quarantined stores, creating some in `target`. Blocks. Raises OSError."""
        ...

    async def damaged(self) -> str:
        """Wait until the open store is known to be damaged, and return the reason."""
        ...
