"""Aborts the FUSE connection when the mount's process is killed, so that programs do not hang on it forever.

The kernel fails pending requests when the last descriptor of `/dev/fuse` is closed. But a thread that is writing a
notification may be waiting for a directory lock held by one of those requests. SIGKILL then ends neither the thread nor
the program, and the descriptor stays open. So a small separate process waits for the mount's process to die and aborts
the connection. This does not help if both are killed at once, as with a whole cgroup.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from dfslib.runtime.logs import event
from dfslib.runtime.mount_table import mounted

log = logging.getLogger("dfs.mount")

_CONNECTIONS: Final = "/sys/fs/fuse/connections"
_FSOPEN: Final = 430
_FSCONFIG: Final = 431
_FSMOUNT: Final = 432
"""System call numbers, the same on every architecture but Alpha. glibc has wrappers only since 2.36."""
_FSCONFIG_CMD_CREATE: Final = 6
_CLOEXEC: Final = 1
_PROGRAM: Final = """
import ctypes, os, signal, sys
abort, parent = map(int, sys.argv[2:])
for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
ctypes.CDLL(None).prctl(1, signal.SIGUSR1)
try:
    with open(f"/proc/{parent}/stat", "rb") as stat:
        lives = stat.read().rpartition(b")")[2].split()[0] not in b"ZX" and os.getppid() == parent
except OSError:
    lives = False
if lives:
    signal.sigwait([signal.SIGUSR1])
os.write(abort, b"1")
"""
"""The watchdog's program. PR_SET_PDEATHSIG fires when the parent thread exits, even if another thread is stuck."""


class AbortWatchdog:
    """Runs the watchdog process until `end`. `abort` is the descriptor from `open_abort`.

    Create it in the main thread: the watchdog fires when the creating thread exits.
    """

    def __init__(self, abort: int) -> None:
        self._abort = abort
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _PROGRAM, "dfs-mount-guard", str(abort), str(os.getpid())],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            pass_fds=[abort], cwd="/", start_new_session=True,
        )  # fmt: skip

    def end(self) -> None:
        """Abort the connection, which fails any pending requests, and stop the watchdog."""
        with contextlib.suppress(OSError):
            os.write(self._abort, b"1")
        os.close(self._abort)
        self._process.kill()
        self._process.wait()


def open_abort(mountpoint: Path) -> int | None:
    """Open the fusectl `abort` file of the mount at `mountpoint`. The descriptor never refers to a later mount.

    Return None if it cannot be opened, as when fusectl is not mounted and the user is not root. Do not call this from
    the thread that serves the mount.
    """
    with mounted(mountpoint) as found:
        if found is None:
            return None  # already unmounted
        name = f"{found.device.partition(':')[2]}/abort"
    try:
        return os.open(f"{_CONNECTIONS}/{name}", os.O_WRONLY | os.O_CLOEXEC)
    except OSError as error:
        reason = error
    try:
        connections = _mount_detached()
        try:
            return os.open(name, os.O_WRONLY | os.O_CLOEXEC, dir_fd=connections)
        finally:
            os.close(connections)
    except OSError:
        log.info(event("no abort watchdog: programs may hang if this mount's process is killed", reason=reason))
        return None


def _mount_detached() -> int:
    """Create a detached mount of fusectl and return a descriptor of its root. Raises OSError."""
    context = _system_call(_FSOPEN, b"fusectl", _CLOEXEC)
    try:
        _system_call(_FSCONFIG, context, _FSCONFIG_CMD_CREATE, None, None, 0)
        return _system_call(_FSMOUNT, context, _CLOEXEC, 0)
    finally:
        os.close(context)


def _system_call(number: int, *arguments: int | bytes | None) -> int:
    libc = ctypes.CDLL(None, use_errno=True)
    words = [ctypes.c_long(word) if isinstance(word, int) else ctypes.c_char_p(word) for word in arguments]
    result = int(libc.syscall(ctypes.c_long(number), *words))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
