"""Aborts the FUSE connections of a process that is killed, so that programs do not hang on them forever.

The kernel fails pending requests when the last descriptor of `/dev/fuse` is closed. But a thread that is writing a
notification may be waiting for a directory lock held by one of those requests. SIGKILL then ends neither the thread nor
the program, and the descriptor stays open. So a small separate process waits for the mount's process to die and aborts
its connections. This does not help if both are killed at once, as with a whole cgroup.
"""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Final

from dfslib.mount.fuse.libc import system_call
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
import _socket, _thread, ctypes, os, signal, sys
channel, parent = _socket.socket(fileno=int(sys.argv[2])), int(sys.argv[3])
for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
ctypes.CDLL(None).prctl(1, signal.SIGUSR1)
try:
    with open(f"/proc/{parent}/stat", "rb") as stat:
        lives = stat.read().rpartition(b")")[2].split()[0] not in b"ZX" and os.getppid() == parent
except OSError:
    lives = False

def wait_for_death():
    if lives:
        signal.sigwait([signal.SIGUSR1])
    channel.shutdown(_socket.SHUT_RD)

_thread.start_new_thread(wait_for_death, ())
aborts = {}
while (message := channel.recvmsg(32, _socket.CMSG_LEN(4)))[0]:
    if message[1]:
        aborts[message[0]] = int.from_bytes(message[1][0][2], sys.byteorder)
    elif message[0] in aborts:
        os.close(aborts.pop(message[0]))
for abort in aborts.values():
    os.write(abort, b"1")
os._exit(0)
"""
"""The watchdog's program. PR_SET_PDEATHSIG fires when the parent thread exits, even if another thread is stuck.

Each message names a connection. It adds the connection if it carries a descriptor, and removes it otherwise.
"""


class AbortWatchdog:
    """One watchdog process for all mounts of this process. It starts with the first one.

    Use it in the main thread: the watchdog fires when the thread that started it exits.
    """

    def __init__(self) -> None:
        self._running: tuple[subprocess.Popen[bytes], socket.socket] | None = None

    def add(self, abort: int) -> None:
        """Take over a descriptor from `open_abort`, and abort its connection if this process dies."""
        self._send(abort, [abort])

    def abort(self, abort: int) -> None:
        """Abort a connection now, which fails its pending requests, and close the descriptor."""
        with contextlib.suppress(OSError):
            os.write(abort, b"1")
        self._send(abort, [])
        os.close(abort)

    def close(self) -> None:
        if self._running is not None:
            (process, channel), self._running = self._running, None
            process.kill()
            process.wait()
            channel.close()

    def _send(self, abort: int, descriptors: list[int]) -> None:
        try:
            self._running = self._running or _start()
            socket.send_fds(self._running[1], [b"%d" % abort], descriptors)
        except OSError as error:
            log.warning(event("no abort watchdog: programs may hang if this mount's process is killed", reason=error))


def _start() -> tuple[subprocess.Popen[bytes], socket.socket]:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _PROGRAM, "dfs-mount-guard", str(theirs.fileno()), str(os.getpid())],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            pass_fds=[theirs.fileno()], cwd="/", start_new_session=True,
        )  # fmt: skip
    ours.setblocking(False)
    return process, ours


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
    context = system_call(_FSOPEN, b"fusectl", _CLOEXEC)
    try:
        system_call(_FSCONFIG, context, _FSCONFIG_CMD_CREATE, None, None, 0)
        return system_call(_FSMOUNT, context, _CLOEXEC, 0)
    finally:
        os.close(context)
