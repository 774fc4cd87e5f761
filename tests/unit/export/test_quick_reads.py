"""The event loop waits a moment for a quick disk, and hardly ever for a slow one."""

from __future__ import annotations

import pytest

from dfslib.export.quick_reads import QuickReads
from dfslib.runtime.system import DISK


class Disk:
    """Has a piece `takes_s` after it was first asked for. Time passes by asking."""

    def __init__(self) -> None:
        self.now_s = self.takes_s = 0.0
        self._ready_s: dict[int, float] = {}

    def read_in_memory(self, file: int, buffer: bytearray, start: int) -> int:
        self.now_s += 0.00001
        if self.now_s < self._ready_s.setdefault(start, self.now_s + self.takes_s):
            raise BlockingIOError
        buffer[0] = start
        return 1


def test_only_a_quick_disk_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = Disk()
    monkeypatch.setattr(DISK, "read_in_memory", disk.read_in_memory)
    reads = QuickReads(lambda: disk.now_s, DISK)
    disk.takes_s = 0.01
    assert not any(reads.read(0, 200, [(at, at + 1)]) for at in range(100, 200))
    assert disk.now_s < disk.takes_s
    disk.now_s, disk.takes_s = 1, 0.0003
    assert reads.read(0, 4, [(1, 2), (2, 3), (3, 9)]) == [b"\1", b"\2", b"\3"], "the disk works on all at once"
