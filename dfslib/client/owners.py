"""The owner and umask that uploads get by default: those of this process, as with cp(1)."""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple


class Owner(NamedTuple):
    """A file's owner. None selects the default: root for a new file, and the old owner for a replaced one."""

    uid: int | None = None
    gid: int | None = None

    @property
    def is_given(self) -> bool:
        return self != Owner()


def own_user() -> Owner:
    """Return this process's uid and gid, or the default `Owner()` for root and on systems without uids."""
    if not hasattr(os, "geteuid") or os.geteuid() == 0:
        return Owner()
    return Owner(os.geteuid(), os.getegid())


def own_umask() -> int:
    """Return the umask, from /proc if possible: reading it with umask(2) briefly changes it for every thread."""
    try:
        lines = Path("/proc/self/status").read_bytes().split(b"\n")  # the program's name there may be any bytes
    except OSError:
        lines = []
    for line in lines:
        if line.startswith(b"Umask:"):
            return int(line.split()[1], 8)
    umask = os.umask(0o077)
    os.umask(umask)
    return umask
