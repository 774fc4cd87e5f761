"""Facts about a calling thread that the kernel's requests lack, read from /proc: capabilities, groups, its death."""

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

    The kernel skips this check for a file that it asked to create, even if another host created it first.
    """
    return may_access(caller, attr, open_needs(flags))


def open_needs(flags: int) -> int:
    """Return the permission bits that open(2) with these flags needs."""
    access = flags & os.O_ACCMODE
    return (READ if access != os.O_WRONLY else 0) | (WRITE if access != os.O_RDONLY or flags & os.O_TRUNC else 0)


def may_access(caller: Caller, attr: Attr, wanted: int) -> bool:
    """Return whether the file's mode and ACL give the caller the permission bits in `wanted`.

    If the thread's supplementary groups are unknown, the access must be allowed whichever they are.
    """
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


class Fate(enum.Enum):
    """What has become of a thread that made a request."""

    ALIVE = enum.auto()
    KILLED = enum.auto()
    EXITING = enum.auto()
    """It is closing its files after exit(2), or after a signal that has left no trace. No signal reaches it now."""
    GONE = enum.auto()
    INVISIBLE = enum.auto()
    """It is outside this process's PID namespace and the ones below it."""


def fate_of(thread: int) -> Fate:
    """Return the fate of the thread with this id in the request's header.

    The kernel turns every fatal signal into a pending SIGKILL for each thread. Once the thread has given up its memory,
    only the signal that was sent to its process is left. /proc/PID/stat has the exit code, but reading that file waits
    for an execve(2), which may be waiting for this mount.
    """
    if thread <= 0:
        return Fate.INVISIBLE
    try:
        status = _read_status(thread)
    except OSError:
        return Fate.GONE
    pending = int(status[b"SigPnd:"][0], 16) | int(status[b"ShdPnd:"][0], 16)
    if b"VmSize:" not in status:
        return Fate.KILLED if pending & ~int(status[b"SigBlk:"][0], 16) else Fate.EXITING
    return Fate.KILLED if pending >> (signal.SIGKILL - 1) & 1 else Fate.ALIVE


def _groups(caller: Caller) -> list[int] | None:
    try:
        words = _status(caller.pid, b"Groups:")
    except OSError:
        return None
    return None if words is None else [int(word) for word in words]


def _status(pid: int, label: bytes) -> list[bytes] | None:
    return _read_status(pid).get(label)


def _read_status(pid: int) -> dict[bytes, list[bytes]]:
    """Return the words that follow each label in proc_pid_status(5). Raises OSError.

    The file is split at line feeds only: a thread can choose any bytes as its name, and the kernel escapes line feeds
    there but not carriage returns.
    """
    lines = Path(f"/proc/{pid}/status").read_bytes().split(b"\n")
    return {words[0]: words[1:] for line in lines if (words := line.split())}


def _same_user_namespace(pid: int) -> bool:
    return Path(f"/proc/{pid}/ns/user").stat().st_ino == Path("/proc/self/ns/user").stat().st_ino
