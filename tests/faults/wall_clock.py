"""A wall clock of a server's own, which can be set while that runs: libfaketime's. The monotonic one stays true."""

from __future__ import annotations

from pathlib import Path

from tests.cluster.harness.real_cluster import Server

LIBRARY = next(iter(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")), None)
AVAILABLE = LIBRARY is not None


class WallClock:
    """Made before the server starts."""

    def __init__(self, server: Server, folder: Path) -> None:
        self.server = server
        self._file = folder / f"clock-of-{server.name}"
        self.set(0)
        server.env |= {
            "LD_PRELOAD": str(LIBRARY),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
            "DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }

    def set(self, offset_s: int) -> None:
        """So far ahead of the machine's, within two seconds."""
        new = self._file.with_suffix(".new")
        new.write_text(f"{offset_s:+d}\n")
        new.replace(self._file)
