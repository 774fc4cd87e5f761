"""Knows which inodes programs watch, for all mounts of the process, and limits the CPU time that finding out takes."""

from __future__ import annotations

import asyncio
import enum
import math
import time
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Final

from dfslib.model import InodeId
from dfslib.mount.inotify.processes import Watched, WatchScanner

_BURST_S: Final = 0.1
"""The CPU time that scans may use ahead of their share. The first one reads every process."""
_RECHECK_S: Final = 0.1


class Share(enum.Enum):
    """The reasons for a scan, each with the part of one core that it may use."""

    ROUTINE = 0.002
    CHANGED = 0.005
    """Another client has changed something that the mount has cached."""
    WATCHED = 0.2
    """Events are waiting, and the mount has a watcher."""


class Watches:
    def __init__(self, cpu_time_ns: Callable[[int], int]) -> None:
        self._scanner = WatchScanner(cpu_time_ns)
        self._found: Watched = {}
        self.scanned_s = -math.inf
        """The event loop time at which the last finished scan began."""
        self._paid_s = dict.fromkeys(Share, -math.inf)
        """When each share will have covered the cost of its scans."""
        self._scanning: asyncio.Task[None] | None = None

    def of(self, device: str) -> AbstractSet[InodeId]:
        """Return the inodes of a mount that the last scan has found watched."""
        return self._found.get(device, frozenset())

    def wait_s(self, share: Share) -> float:
        """Return how long a scan would have to wait for its share."""
        return max(0.0, self._paid_s[share] - _BURST_S / share.value - asyncio.get_running_loop().time())

    async def refresh(self, since_s: float, share: Share) -> None:
        """Wait for a scan that began at or after this time."""
        while self.scanned_s < since_s:
            if self._scanning is None or self._scanning.done():
                if wait_s := self.wait_s(share):
                    await asyncio.sleep(min(wait_s, _RECHECK_S))  # another share may scan sooner
                    continue
                self._scanning = asyncio.create_task(self._scan(share), name="find watches")
            await asyncio.shield(self._scanning)

    async def close(self) -> None:
        if self._scanning is not None:
            self._scanning.cancel()
            await asyncio.gather(self._scanning, return_exceptions=True)

    async def _scan(self, share: Share) -> None:
        began_s = asyncio.get_running_loop().time()
        self._found, cost_s = await asyncio.to_thread(self._timed_scan)
        self.scanned_s = began_s
        self._paid_s[share] = max(self._paid_s[share], began_s) + cost_s / share.value

    def _timed_scan(self) -> tuple[Watched, float]:
        began_s = time.thread_time()
        return self._scanner.scan(), time.thread_time() - began_s
