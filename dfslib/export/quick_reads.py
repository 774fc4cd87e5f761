"""Non-blocking reads on the event loop, for data that is cached or arrives almost immediately.

A read with RWF_NOWAIT that misses the cache still starts the I/O. An SSD finishes sooner than a round trip to a thread,
so polling briefly is cheaper.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dfslib.runtime.disk import Disk
from dfslib.wire.exports import SHORT_MAX

_POLL_TIMEOUT_S: Final = 0.0005
"""How long to poll: about the CPU time of a round trip to a thread."""
_TIMEOUTS_MAX: Final = 4
"""Consecutive poll timeouts after which the disk counts as slow."""
_SLOW_DISK_PAUSE_S: Final = 0.05
"""Pause between polls of a slow disk, which limits polling to 1% of the time."""


class QuickReads:
    """Non-blocking reads from one disk. Event loop only."""

    def __init__(self, monotonic_s: Callable[[], float], disk: Disk) -> None:
        self._monotonic_s = monotonic_s
        self._disk = disk
        self._timeouts = 0
        self._slow_until_s = 0.0

    def read(self, file: int, size: int, ranges: Sequence[tuple[int, int]]) -> list[bytes] | None:
        """Read (start, end) ranges of a file of `size` bytes. Return None if that would block or is unsupported."""
        pieces = [(start, bytearray(max(0, min(end, size) - start))) for start, end in ranges]
        try:
            missing = [piece for piece in pieces if not _fill(file, *piece, self._disk)]
            if missing and not self._wait(file, missing):
                return None
        except OSError:
            return None
        return [bytes(data) for _, data in pieces]

    def _wait(self, file: int, missing: Sequence[tuple[int, bytearray]]) -> bool:
        began_s = self._monotonic_s()
        if began_s < self._slow_until_s or any(len(data) > SHORT_MAX for _, data in missing):
            return False
        for piece in missing:
            while not _fill(file, *piece, self._disk):
                if self._monotonic_s() > began_s + _POLL_TIMEOUT_S:
                    self._timeouts += 1
                    if self._timeouts >= _TIMEOUTS_MAX:
                        self._slow_until_s = began_s + _SLOW_DISK_PAUSE_S
                    return False
        self._timeouts = 0
        return True


def _fill(file: int, start: int, data: bytearray, disk: Disk) -> bool:
    try:
        return disk.read_in_memory(file, data, start) == len(data)
    except BlockingIOError:
        return False
