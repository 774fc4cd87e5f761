"""A binding for inotify(7), which reports changes in local directories and is missing from Python."""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import termios
from array import array
from typing import Final, NamedTuple

_MODIFY: Final = 0x2
_ATTRIB: Final = 0x4
_CLOSE_WRITE: Final = 0x8
"""The only event that reports writes through mmap(2)."""
_MOVED_FROM: Final = 0x40
_MOVED_TO: Final = 0x80
_CREATE: Final = 0x100
_DELETE: Final = 0x200
_ONLYDIR: Final = 0x01000000
_WHAT: Final = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _ONLYDIR
_OVERFLOW: Final = 0x4000
_IGNORED: Final = 0x8000
_EVENT: Final = struct.Struct("iIII")

_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class Event(NamedTuple):
    """An inotify event.

    `watch` is -1 if the queue overflowed and events were lost. `name` is b"" for the directory itself. `is_last` means
    that the watch has ended.
    """

    watch: int
    name: bytes
    is_last: bool


class Inotify:
    """An inotify instance. `add` and `remove` may be called from any thread."""

    def __init__(self) -> None:
        """Create the inotify descriptor. Raises OSError."""
        self.descriptor: Final = _checked(_LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))

    def close(self) -> None:
        os.close(self.descriptor)

    def add(self, directory: int) -> int:
        """Watch the open directory, and return the watch descriptor, which is the same for the same directory.

        Raises OSError, with ENOSPC if the user's limit on watches is reached.
        """
        return _checked(_LIBC.inotify_add_watch(self.descriptor, b"/proc/self/fd/%d" % directory, _WHAT))

    def remove(self, watch: int) -> None:
        """Remove a watch, even one that has already ended. Its last event arrives later."""
        _LIBC.inotify_rm_watch(self.descriptor, watch)

    def read(self) -> list[Event]:
        """Return all queued events without blocking."""
        waiting = array("i", [0])
        fcntl.ioctl(self.descriptor, termios.FIONREAD, waiting)
        if not waiting[0]:
            return []
        data = os.read(self.descriptor, waiting[0])
        events, at = list[Event](), 0
        while at < len(data):
            watch, mask, _, length = _EVENT.unpack_from(data, at)
            at += _EVENT.size + length
            name = data[at - length : at].rstrip(b"\0")
            events.append(Event(-1 if mask & _OVERFLOW else watch, name, bool(mask & _IGNORED)))
        return events


def _checked(answer: int) -> int:
    if answer < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return answer
