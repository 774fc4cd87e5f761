"""The real implementations of the interfaces in ports.py.

Only the code that assembles a process imports them, and passes them on. So tests and the simulator can substitute their
own (enforced by tests/arch/test_ports.py).
"""

from __future__ import annotations

import ctypes
import os
import random
import re
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

from dfslib.runtime.clocks import Clock
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.linux_calls import filesystem_type, read_without_waiting
from dfslib.runtime.pinned_folders import pinned_path
from dfslib.runtime.ports import Ports

_libc_syncfs: Final = getattr(ctypes.CDLL(None, use_errno=True), "syncfs", None) if os.name == "posix" else None
_HONOUR_SYNCFS: Final = {
    0xEF53: "ext4", 0x58465342: "xfs", 0x9123683E: "btrfs", 0xF2F52010: "f2fs", 0x2FC12FC1: "zfs",
    0x794C7630: "overlay", 0x01021994: "tmpfs",
}  # fmt: skip
"""File systems that honour syncfs(2), by their statfs(2) magic numbers. On others it may succeed and do nothing: FUSE
file systems such as mergerfs never receive it.
"""
_SYNCFS_REPORTS_SINCE: Final = (5, 17)
"""syncfs(2) reports failed writeback since Linux 5.8, and a failed journal commit or cache flush since 5.17. On
overlayfs it never reports failed writeback, which the kernel records in the upper file system only.
"""
_CLOCK_REALTIME_COARSE: Final = 5
"""The Linux clock from which files get their timestamps."""


def _since_boot_s() -> float:
    """Return monotonic seconds that include time suspended, which CLOCK_MONOTONIC omits (clock_gettime(2))."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


def _kernel_version() -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))


def _has_journal(fd: int) -> bool:
    """Return whether the ext4 file system of this file has a journal. Raises OSError."""
    device = os.fstat(fd).st_dev
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").readlink().name
    return Path("/sys/fs/ext4", name, "journal_task").read_text().strip() != "<none>"


class SystemDisk(Disk):
    """The `Disk` that makes real system calls."""

    def sync_file(self, fd: int) -> None:
        os.fsync(fd)

    def sync_data(self, fd: int) -> None:
        os.fdatasync(fd)

    def sync_filesystem(self, fd: int) -> None:
        if _libc_syncfs is None:
            os.sync()
        elif _libc_syncfs(fd) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

    def can_sync_filesystem(self, fd: int) -> bool:
        return filesystem_type(fd) in _HONOUR_SYNCFS

    def reports_filesystem_errors(self, fd: int) -> bool:
        try:
            name = _HONOUR_SYNCFS.get(filesystem_type(fd))
        except OSError:
            return False
        return name not in (None, "overlay") and _kernel_version() >= _SYNCFS_REPORTS_SINCE

    def syncs_allocation(self, fd: int) -> bool:
        try:
            name = _HONOUR_SYNCFS.get(filesystem_type(fd))
            return _has_journal(fd) if name == "ext4" else name not in (None, "overlay")  # it hides what is below it
        except OSError:  # for example, /sys is not mounted
            return False

    def pin(self, fd: int, name: Path) -> Path:
        return pinned_path(fd, name)

    def sync_store(self, env: Any) -> None:
        env.sync(True)

    def space(self, file: Path | str | int) -> os.statvfs_result:
        return os.statvfs(file)

    def time_ns(self) -> int:
        return time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)

    def read_in_memory(self, fd: int, buffer: bytearray | memoryview, position: int) -> int:
        return read_without_waiting(fd, buffer, position)


class SystemExecutor(Executor):
    """The `Executor` that returns the standard library's objects, without wrappers."""

    def thread(self, run: Callable[[], object], name: str, *, daemon: bool) -> threading.Thread:
        return threading.Thread(target=run, name=name, daemon=daemon)

    def pool(self, threads: int, name: str) -> ThreadPoolExecutor:
        return ThreadPoolExecutor(threads, thread_name_prefix=name)

    def lock(self) -> threading.Lock:
        return threading.Lock()

    def reentrant_lock(self) -> threading.RLock:
        return threading.RLock()

    def condition(self, lock: threading.RLock | None = None) -> threading.Condition:
        return threading.Condition(lock)

    def event(self) -> threading.Event:
        return threading.Event()

    def semaphore(self, holders: int) -> threading.BoundedSemaphore:
        return threading.BoundedSemaphore(holders)

    def queue(self) -> SimpleQueue[Any]:
        return SimpleQueue()


CLOCK: Final = Clock(time.time_ns, time.monotonic)
CHANCE: Final[random.Random] = random.SystemRandom()
DISK: Final[Disk] = SystemDisk()
EXECUTOR: Final[Executor] = SystemExecutor()
SYSTEM: Final = Ports(CLOCK, Clock(time.time_ns, _since_boot_s), CHANCE, DISK, EXECUTOR)


def cpu_time_ns(pid: int) -> int:
    """Return the CPU time that a process has used, on Linux. Raises OSError if there is no such process."""
    return time.clock_gettime_ns(~pid << 3 | 2)  # the clock that clock_getcpuclockid(3) returns
