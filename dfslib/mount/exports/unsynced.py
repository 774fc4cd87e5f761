"""Tracks unsynced writes to an exported file, to detect when the exporter may have lost them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class UnsyncedWrites:
    """The write state of a file while any handle of it is open on this mount. For `verifier`, see wire/exports.py."""

    verifier: int = 0
    """The verifier of the unsynced writes, or 0 if there are none."""
    writes: int = 0
    losses: int = 0
    """How often the verifier changed while there were unsynced writes."""
    losses_reported: int = 0
    """The losses already reported. As on a local disk, a new handle gets only later ones."""

    def written(self, verifier: int) -> None:
        self._compare(verifier)
        self.verifier = verifier
        self.writes += 1

    def synced(self, verifier: int, writes: int) -> None:
        """Record a completed sync. `writes` is the write count from before the sync was requested."""
        self._compare(verifier)
        if writes == self.writes:
            self.verifier = 0

    def _compare(self, verifier: int) -> None:
        if self.verifier not in (0, verifier):
            self.losses += 1
