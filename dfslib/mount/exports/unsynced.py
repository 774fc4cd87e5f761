"""What a mount has written to a file of an export and not synced, and whether the exporter may have lost it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class UnsyncedWrites:
    """Since the file was last open nowhere in this mount. `verifier`: see wire/exports.py."""

    verifier: int = 0
    """Of the writes that no sync has covered; 0 without any."""
    writes: int = 0
    losses: int = 0
    """How often the verifier has changed under such writes."""
    losses_told: int = 0
    """Who opens the file is told only of later ones, as on a local disk."""

    def written(self, verifier: int) -> None:
        self._compare(verifier)
        self.verifier = verifier
        self.writes += 1

    def synced(self, verifier: int, writes: int) -> None:
        """`writes`: as they were before the sync was asked for."""
        self._compare(verifier)
        if writes == self.writes:
            self.verifier = 0

    def _compare(self, verifier: int) -> None:
        if self.verifier not in (0, verifier):
            self.losses += 1
