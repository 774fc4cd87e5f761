"""The ports that a simulated process is given in place of the system's."""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from dfslib.runtime import disk as port
from dfslib.runtime.clocks import Clock
from dfslib.runtime.executor import Executor
from dfslib.runtime.ports import Ports
from dfslib.runtime.system import DISK
from tests.simulation.harness import threads, virtual_time
from tests.simulation.harness.disk import Disk, Seen
from tests.simulation.harness.processes import CURRENT, Process
from tests.simulation.harness.threads import ThreadPoolExecutor

SYNC_S: Final = 4e-3
"""The longest that the disk usually takes for one."""
_FREE_BLOCKS: Final = 1 << 24


def ports_of(process: Process, chance: random.Random) -> Ports:
    """`chance` is that of all hosts."""
    clock = Clock(partial(virtual_time.wall_ns, process), partial(virtual_time.monotonic_s, process))
    return Ports(clock, clock, chance, DiskPort(process.disk, chance), SimulatedExecutor())


class SimulatedExecutor(Executor):
    """What it makes has the methods of the standard library's classes that DFS uses, and not their types."""

    def thread(self, run: Callable[[], object], name: str, *, daemon: bool) -> Any:
        return threads.Thread(target=run, name=name)

    def pool(self, threads: int, name: str) -> Any:
        return ThreadPoolExecutor(threads)

    def lock(self) -> Any:
        return threads.Lock()

    def reentrant_lock(self) -> Any:
        return threads.RLock()

    def condition(self, lock: Any = None) -> Any:
        return threads.Condition(lock)

    def event(self) -> Any:
        return threads.Event()

    def semaphore(self, holders: int) -> Any:
        return threads.BoundedSemaphore(holders)

    def queue(self) -> Any:
        return threads.SimpleQueue()


class DiskPort(port.Disk):
    """To the disk of a host; None: one that keeps nothing. It takes its time, and whether something is in memory is
    left to chance."""

    def __init__(self, disk: Disk | None, chance: random.Random) -> None:
        self._disk = disk
        self._chance = chance

    def sync_file(self, fd: int) -> None:
        if self._disk is not None:
            self._sync(self._disk, self._disk.look(fd))

    def sync_data(self, fd: int) -> None:
        self.sync_file(fd)

    def sync_filesystem(self, fd: int) -> None:
        if self._disk is not None:
            self._sync(self._disk, self._disk.look_at_all())

    def _sync(self, disk: Disk, seen: list[Seen]) -> None:
        threads.sleep(SYNC_S * self._chance.random() * disk.slowness)
        try:
            disk.synced(seen)
        except OSError:
            CURRENT.get().has_failed_sync = True
            raise

    def sync_store(self, env: Any) -> None:
        """LMDB's file counts as durable as it is (disk.py)."""

    def space(self, file: Path | str | int) -> os.statvfs_result:
        os.statvfs(file)  # which raises where it is gone
        if self._disk is not None and (size := self._disk.size_bytes) is not None:
            free = max(0, size - self._disk.foreign_bytes - self._disk.block_bytes())
            return os.statvfs_result((1, 1, size, free, free, *(_FREE_BLOCKS,) * 3, 0, 255))
        free = 0 if self._disk is not None and self._disk.is_full else _FREE_BLOCKS
        if self._disk is not None and self._disk.free_bytes is not None:
            free = min(free, self._disk.free_bytes // 4096)
        return os.statvfs_result((4096, 4096, _FREE_BLOCKS, free, free, *(_FREE_BLOCKS,) * 3, 0, 255))

    def time_ns(self) -> int:
        return DISK.time_ns()  # the files are the system's, and so are their times

    def read_in_memory(self, fd: int, buffer: bytearray | memoryview, position: int) -> int:
        if self._chance.random() < 0.5:
            raise BlockingIOError
        return os.preadv(fd, [buffer], position)
