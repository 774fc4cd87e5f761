"""Reads on the event loop, which never sleep: of what is in memory, or gets there within a moment.

A read with RWF_NOWAIT that finds nothing sets the disk to work all the same. An SSD is done sooner than a thread is
woken and has answered, so it is cheaper to ask again until then.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dfslib.runtime.disk import Disk
from dfslib.wire.exports import SHORT_MAX

_PATIENCE_S: Final = 0.0005
"""About the CPU time that the way through a thread takes."""
_IN_VAIN_MAX: Final = 4
"""After so many waits in a row that were in vain, the disk counts as a slow one."""
_AGAIN_S: Final = 0.05
"""A slow disk is waited for so seldom that it costs a hundredth of the time."""


class QuickReads:
    """Of one disk. Used on the event loop alone."""

    def __init__(self, monotonic_s: Callable[[], float], disk: Disk) -> None:
        self._monotonic_s = monotonic_s
        self._disk = disk
        self._in_vain = 0
        self._slow_until_s = 0.0

    def read(self, file: int, size: int, ranges: Sequence[tuple[int, int]]) -> list[bytes] | None:
        """Each (start, end) of a file of `size` bytes. None where that takes longer, or the file system cannot tell."""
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
                if self._monotonic_s() > began_s + _PATIENCE_S:
                    self._in_vain += 1
                    if self._in_vain >= _IN_VAIN_MAX:
                        self._slow_until_s = began_s + _AGAIN_S
                    return False
        self._in_vain = 0
        return True


def _fill(file: int, start: int, data: bytearray, disk: Disk) -> bool:
    try:
        return disk.read_in_memory(file, data, start) == len(data)
    except BlockingIOError:
        return False
