"""Tests a disk by writing and syncing a small file. Free space alone does not reveal inodes, quotas or hangs."""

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
"""A busy disk can take seconds for a sync, and clients give up after thirty."""
_FRESH_S: Final = 3.0
"""How long a result stays valid. A leader that could not wait for it asks again sooner."""
_FORGOTTEN_S: Final = 2 * _FRESH_S
"""A follower probes only on request, so an older result means nothing when it starts to lead."""
_LACKS_MAX: Final = 4
"""Consecutive probes without a file descriptor, about ten seconds. A burst of requests frees its own sooner."""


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
        """Whether several probes in a row have hit the process's file descriptor limit (EMFILE, not ENFILE)."""
        return self._lacks >= _LACKS_MAX

    @property
    def hangs(self) -> bool:
        return self._last is not None and not self._last.done() and self._monotonic() - self._begun_s > HANGS_S

    @property
    def fault(self) -> str:
        """The problem that the last probe found, for operators, or an empty string."""
        return f"a write has been blocked for {HANGS_S:g} s" if self.hangs else self._error

    def renew(self) -> asyncio.Future[None]:
        """Start a probe, unless one is running or recent. Its future may never complete, and must not be cancelled."""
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
            if error.errno == errno.EMFILE:  # not a fault of the disk
                self._lacks += 1
            else:
                self._error, self._lacks = error.strerror or repr(error), 0
        else:
            self._error, self._lacks = "", 0
        self._ended_s = self._monotonic()
