"""Identifies processes through /proc, in a way that survives the reuse of process ids."""

from __future__ import annotations

import socket
import struct
from pathlib import Path
from typing import Final

import msgspec

_CREDENTIALS: Final = struct.Struct("iII")
"""`struct ucred`: pid, uid and gid."""
_START_TIME: Final = 19
"""The index of `starttime` among the fields that follow the name in /proc/PID/stat; see proc(5)."""


class Process(msgspec.Struct, frozen=True):
    """A process of this boot. `started` is in clock ticks, and `name` is the kernel's short command name."""

    pid: int
    started: int
    name: str

    def is_running(self) -> bool:
        found = find_process(self.pid)
        return found is not None and found.started == self.started


def find_process(pid: int) -> Process | None:
    """Return the process with this id, or None if it has exited or is in another PID namespace. Raises OSError."""
    try:
        head, _, tail = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")
    except (FileNotFoundError, ProcessLookupError):
        return None
    fields = tail.split()
    if fields[0] in (b"Z", b"X"):
        return None
    return Process(pid, int(fields[_START_TIME]), head.partition(b"(")[2].decode(errors="replace"))


def process_ids() -> list[int]:
    """Return the ids of all visible processes, in ascending order."""
    return sorted(int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit())


def peer_of(connection: socket.socket) -> Process | None:
    """Return the process at the other end of a Unix socket, if it is visible from here."""
    pid, _, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return find_process(pid)
