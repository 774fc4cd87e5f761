"""Facts about a calling thread that the kernel's requests lack, read from /proc: capabilities, groups, SIGKILL."""

from __future__ import annotations

import enum
import os
import signal
from pathlib import Path

from dfslib.model import Attr, User
from dfslib.security import acl
from dfslib.security.modes import READ, WRITE, may
from dfslib.vfs.filesystem import Caller


class Capability(enum.IntEnum):
    DAC_OVERRIDE = 1
    FSETID = 4
    LINUX_IMMUTABLE = 9
    SYS_ADMIN = 21


def has_capability(caller: Caller, capability: Capability) -> bool:
    """Return whether the caller has the capability in the mount's user namespace.

    If the thread is not visible in /proc, assume that root has every capability and other users have none.
    """
    try:
        if caller.pid <= 0 or not _same_user_namespace(caller.pid):
            return caller.pid <= 0 and caller.uid == 0
        effective = _status(caller.pid, b"CapEff:") or [b"0"]
    except OSError:
        return caller.uid == 0
    return bool(int(effective[0], 16) >> capability & 1)


def may_open(caller: Caller, attr: Attr, flags: int) -> bool:
    """Return whether the file's mode and ACL allow the caller to open it with these flags.

    The kernel skips this check for a file that it asked to create, even if another host created it first. If the
    thread's supplementary groups are unknown, the access must be allowed whichever they are.
    """
    access = flags & os.O_ACCMODE
    wanted = (READ if access != os.O_WRONLY else 0) | (WRITE if access != os.O_RDONLY or flags & os.O_TRUNC else 0)
    groups = [] if caller.uid == attr.uid else _groups(caller)
    if groups is None:  # a second group never takes away what one group allows
        possible = [(), (attr.gid,), *((entry.id,) for entry in acl.unpack(attr.acl) if entry.tag == acl.GROUP)]
    else:
        possible = [tuple(groups)]
    is_allowed = all(may(User(caller.uid, caller.gid, one), attr, wanted) for one in possible)
    return is_allowed or has_capability(caller, Capability.DAC_OVERRIDE)


def may_keep_setgid(caller: Caller, attr: Attr) -> bool:
    """Return whether the caller is known to be in the file's group or to have CAP_FSETID (chmod(2))."""
    return attr.gid in (caller.gid, *(_groups(caller) or ())) or has_capability(caller, Capability.FSETID)


def is_killed(thread: int) -> bool:
    """Return whether SIGKILL is pending for the thread. The kernel turns every fatal signal into one."""
    try:
        masks = [mask for label in (b"SigPnd:", b"ShdPnd:") for mask in _status(thread, label) or ()]
    except OSError:  # the thread has exited, or is in another PID namespace
        return False
    return any(int(mask, 16) >> (signal.SIGKILL - 1) & 1 for mask in masks)


def _groups(caller: Caller) -> list[int] | None:
    try:
        words = _status(caller.pid, b"Groups:")
    except OSError:
        return None
    return None if words is None else [int(word) for word in words]


def _status(pid: int, label: bytes) -> list[bytes] | None:
    """Return the words that follow a label in proc_pid_status(5). Raises OSError.

    The file is split at line feeds only: a thread can choose any bytes as its name, and the kernel escapes line feeds
    there but not carriage returns.
    """
    lines = Path(f"/proc/{pid}/status").read_bytes().split(b"\n")
    return next((line.split()[1:] for line in lines if line.startswith(label)), None)


def _same_user_namespace(pid: int) -> bool:
    return Path(f"/proc/{pid}/ns/user").stat().st_ino == Path("/proc/self/ns/user").stat().st_ino
