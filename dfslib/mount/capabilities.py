"""What a program may, where the kernel leaves that to a file system to find out: capabilities(7), inode(7)."""

from __future__ import annotations

import enum
import os
from pathlib import Path

from dfslib.model import Attr
from dfslib.mount.filesystem import Caller
from dfslib.security.modes import READ, WRITE


class Capability(enum.IntEnum):
    DAC_OVERRIDE = 1
    FSETID = 4
    SYS_ADMIN = 21


def has_capability(caller: Caller, capability: Capability) -> bool:
    """Whether the caller has it in the mount's own user namespace. Of a thread that cannot be seen from here, root is
    believed to have all, and nobody else any."""
    try:
        if caller.pid <= 0 or not _same_user_namespace(caller.pid):
            return caller.pid <= 0 and caller.uid == 0
        lines = Path(f"/proc/{caller.pid}/status").read_text().splitlines()
    except OSError:
        return caller.uid == 0
    effective = next((line.split()[1] for line in lines if line.startswith("CapEff:")), "0")
    return bool(int(effective, 16) >> capability & 1)


def may_open(caller: Caller, attr: Attr, flags: int) -> bool:
    """Whether the mode allows it: the kernel checks nothing of a file that it has asked to be made, also where another
    host has made it first. Of a thread that cannot be seen from here: whatever further groups it has."""
    access = flags & os.O_ACCMODE
    wanted = (READ if access != os.O_WRONLY else 0) | (WRITE if access != os.O_RDONLY or flags & os.O_TRUNC else 0)
    if caller.uid == attr.uid:
        allowed = attr.mode >> 6
    elif caller.gid == attr.gid:
        allowed = attr.mode >> 3
    elif (groups := _groups(caller)) is None:
        allowed = attr.mode >> 3 & attr.mode
    else:
        allowed = attr.mode >> 3 if attr.gid in groups else attr.mode
    return allowed & wanted == wanted or has_capability(caller, Capability.DAC_OVERRIDE)


def _groups(caller: Caller) -> list[int] | None:
    try:
        lines = Path(f"/proc/{caller.pid}/status").read_bytes().splitlines()
    except OSError:
        return None
    return next(([int(word) for word in line.split()[1:]] for line in lines if line.startswith(b"Groups:")), None)


def _same_user_namespace(pid: int) -> bool:
    return Path(f"/proc/{pid}/ns/user").stat().st_ino == Path("/proc/self/ns/user").stat().st_ino
