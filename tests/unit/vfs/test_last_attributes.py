"""What is kept of directories is bounded by what the kernel knows."""

from __future__ import annotations

from dfslib.model import Attr, FileType, InodeId
from dfslib.vfs.cache.last_attributes import LastAttributes


def test_those_that_the_kernel_never_took_are_dropped() -> None:
    given = LastAttributes(lambda ino: ino == 2)
    for number in range(2, 50_001):
        given.give(Attr(InodeId(number), FileType.DIRECTORY, 0o700))
    assert [number for number in (2, 3, 50_000) if given.as_removed(InodeId(number))] == [2, 50_000]
