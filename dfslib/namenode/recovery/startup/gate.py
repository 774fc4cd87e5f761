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
        """Set if the folder's store is missing or has been quarantined."""
        ...

    async def admit(self) -> bool:
        """Open the store, or return False if it needs `check_first` and `open`. Raises OSError or CheckFailed."""
        ...

    async def check_first(self) -> None:
        """Raises OSError, CheckFailed, or Unavailable for a newer format."""
        ...

    def open(self) -> None:
        """Raises OSError or DfsError, and must not be retried."""
        ...

    def opened(self, cluster_id: str) -> None:
        """Record that this cluster may acknowledge changes from now on. Raises OSError."""
        ...

    def aside(self, target: Path) -> Mapping[FileName, Path]:
        """Return the archive files of quarantined stores, creating some in `target`. Blocks. Raises OSError."""
        ...

    async def damaged(self) -> str:
        """Wait until the open store is known to be damaged, and return the reason."""
        ...
