"""Sorted directory listings for paging. A large listing is cached for as long as its directory is unchanged."""

from __future__ import annotations

import os
from bisect import bisect_right
from collections import OrderedDict
from typing import Final

from dfslib.export.attributes import is_settled
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor

_NAMES_KEPT: Final = 500_000
"""Total cache size in names, about 40 MB."""
_COARSE_NS: Final = 2 * 10**9
"""With timestamps in whole seconds (two on FAT), changes within this time may get the same timestamp."""

_Key = tuple[int, int, int, int]


def names_in(directory: int) -> list[bytes]:
    """Return the unsorted names in a directory that is open for reading."""
    return [os.fsencode(name) for name in os.listdir(directory)]


class Listings:
    """A cache of sorted listings. Thread-safe."""

    def __init__(self, disk: Disk, executor: Executor) -> None:
        self._disk = disk
        self._kept: OrderedDict[_Key, list[bytes]] = OrderedDict()
        self._count = 0
        self._lock = executor.lock()

    def names(self, directory: int, after: bytes, limit: int) -> tuple[list[bytes], bool]:
        """Return up to `limit` names following `after`, and whether there are more. `directory` is open for reading."""
        asked_ns = self._disk.time_ns()
        about = os.fstat(directory)
        key = about.st_dev, about.st_ino, about.st_mtime_ns, about.st_ctime_ns
        with self._lock:
            names = self._kept.get(key)
        if names is None:
            names = sorted(names_in(directory))
            if len(names) > limit and is_settled(about, asked_ns - _COARSE_NS * (about.st_ctime_ns % 10**9 == 0)):
                self._keep(key, names)
        start = bisect_right(names, after) if after else 0
        return names[start : start + limit], len(names) > start + limit

    def _keep(self, key: _Key, names: list[bytes]) -> None:
        with self._lock:
            if key in self._kept or len(names) > _NAMES_KEPT:
                return
            self._kept[key] = names
            self._count += len(names)
            while self._count > _NAMES_KEPT:
                _, dropped = self._kept.popitem(last=False)
                self._count -= len(dropped)
