"""Ends the kernel's connection to a mount whose process was killed, so that nobody waits for it for ever.

The kernel lets programs go when the last descriptor of `/dev/fuse` is closed. But the thread that writes a notification
may be waiting for one of them, which holds the lock of a directory: then SIGKILL ends neither that thread nor the
programs, and the descriptor stays open. So a small process stands by that has nothing to do with the mount, and aborts
the connection when the mount's process dies. Only who kills both at once, as with a whole cgroup, goes without.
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

from dfslib.mount.mount_table import mounted
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.mount")

_CONNECTIONS: Final = "/sys/fs/fuse/connections"
_FSOPEN: Final = 430
_FSCONFIG: Final = 431
_FSMOUNT: Final = 432
"""System calls, by the numbers that they have on all machines but Alpha; glibc has names for them since 2.36."""
_FSCONFIG_CMD_CREATE: Final = 6
_CLOEXEC: Final = 1
_STAND_BY: Final = """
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
"""PR_SET_PDEATHSIG tells of the end of the thread that started this, also while another one of its process
cannot end."""


class Guard:
    """Stands by until `end`. `abort`: see open_abort. Made by the main thread, whose end it waits for."""

    def __init__(self, abort: int) -> None:
        self._abort = abort
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _STAND_BY, "dfs-mount-guard", str(abort), str(os.getpid())],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            pass_fds=[abort], cwd="/", start_new_session=True,
        )  # fmt: skip

    def end(self) -> None:
        """Nobody serves the mount any more: whoever still waits for it gets an error."""
        with contextlib.suppress(OSError):
            os.write(self._abort, b"1")
        os.close(self._abort)
        self._process.kill()
        self._process.wait()


def open_abort(mountpoint: Path) -> int | None:
    """The file that aborts the connection of the mount that is there, of this one for ever; None where there is none:
    fusectl is not mounted, and this is not root. Not for the thread that answers the mount."""
    with mounted(mountpoint) as found:
        if found is None:
            return None  # taken off already
        name = f"{found.device.partition(':')[2]}/abort"
    try:
        return os.open(f"{_CONNECTIONS}/{name}", os.O_WRONLY | os.O_CLOEXEC)
    except OSError as error:
        reason = error
    try:
        connections = _mount_unseen()
        try:
            return os.open(name, os.O_WRONLY | os.O_CLOEXEC, dir_fd=connections)
        finally:
            os.close(connections)
    except OSError:
        log.info(event("programs may have to wait for this mount if its process is killed", reason=reason))
        return None


def _mount_unseen() -> int:
    """The root of fusectl, mounted nowhere. Raises OSError."""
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
