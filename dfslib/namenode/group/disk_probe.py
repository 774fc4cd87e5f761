"""Whether a disk takes writes: a small file is made there, and synced. Free bytes alone do not tell of inodes, quotas,
or a device that hangs."""

from __future__ import annotations

import asyncio
import errno
import math
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dfslib.runtime.disk import Disk

HANGS_S: Final = 10.0
"""A busy disk takes seconds for a sync at times; clients give up after thirty."""
_FRESH_S: Final = 3.0
"""A probe stands for so long after its end: a leader that could not wait for it asks again within less."""
_FORGOTTEN_S: Final = 2 * _FRESH_S
"""A follower probes only when it is asked: what it found longer ago says nothing when it begins to lead."""
_LACKS_MAX: Final = 4
"""Probes in a row that get no descriptor, which takes ten seconds: a crowd of requests gives its own back sooner."""


class DiskProbe:
    def __init__(self, folder: Path, disk: Disk, monotonic: Callable[[], float]) -> None:
        self._folder = folder
        self._disk = disk
        self._monotonic = monotonic
        self._last: asyncio.Future[None] | None = None
        self._begun_s = self._ended_s = -math.inf
        self._error = ""
        self._lacks = 0

    @property
    def lacks_descriptors(self) -> bool:
        """Whether this process has stayed at its own limit. That of the whole system is not meant."""
        return self._lacks >= _LACKS_MAX

    @property
    def hangs(self) -> bool:
        return self._last is not None and not self._last.done() and self._monotonic() - self._begun_s > HANGS_S

    @property
    def fault(self) -> str:
        """For people; empty where the last probe has found none."""
        return f"a write has not ended for {HANGS_S:g} s" if self.hangs else self._error

    def renew(self) -> asyncio.Future[None]:
        """Begin a probe, unless one is under way or fresh. The future is done when that has ended, which may be never;
        it is not to be cancelled."""
        if self._last is None or (self._last.done() and self._monotonic() - self._ended_s >= _FRESH_S):
            self._begun_s = self._monotonic()
            if self._begun_s - self._ended_s > _FORGOTTEN_S:
                self._error, self._lacks = "", 0
            self._last = asyncio.get_running_loop().run_in_executor(None, self._write)
        return self._last

    def _write(self) -> None:
        try:
            with tempfile.TemporaryFile(dir=self._folder, buffering=0) as file:
                file.write(b"\n")
                self._disk.sync_data(file.fileno())
        except OSError as error:
            if error.errno == errno.EMFILE:  # which says nothing of the disk
                self._lacks += 1
            else:
                self._error, self._lacks = error.strerror or repr(error), 0
        else:
            self._error, self._lacks = "", 0
        self._ended_s = self._monotonic()
