"""What the life of the metadata asks of whoever stands before its store (verification/guard.py)."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from dfslib.namenode.recovery.guard import Remnant
from dfslib.namenode.store.checkpoint_format import FileName


class Gate(Protocol):
    @property
    def remnant(self) -> Remnant | None:
        """What is left of a store that is gone, or was set aside; None where there is a store, or never was one."""
        ...

    async def admit(self) -> bool:
        """Open the store, if it may be opened now; else `check_first` and `open` do. Raises OSError, CheckFailed."""
        ...

    async def check_first(self) -> None:
        """Raises OSError, CheckFailed; Unavailable for a store of a newer format."""
        ...

    def open(self) -> None:
        """Raises OSError, DfsError; it is not to be tried again."""
        ...

    def opened(self, cluster_id: str) -> None:
        """From now on something may be acknowledged, by this cluster. Raises OSError."""
        ...

    def aside(self, target: Path) -> Mapping[FileName, Path]:
        """Files of metadata that lie here; some are made in `target`. For a thread. Raises OSError."""
        ...

    async def damaged(self) -> str:
        """Return once the open store is known to be damaged; why."""
        ...
