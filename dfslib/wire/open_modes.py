"""How a mount uses an open file, and the messages with which the namenode checks that it still does.

The kernel reports the last close of a file after close(2) has returned. So when an open or a lock conflicts with what
a mount is recorded to hold, the namenode first sends that mount a `Probe`, and decides after the `Probed` reply.
"""

from __future__ import annotations

import enum
from typing import Annotated

import msgspec

from dfslib.model import InodeId


class OpenMode(enum.IntEnum):
    READ = 0
    """Conflicts with nothing, and is not recorded."""
    WRITE = 1
    """Open for writing only. Conflicts with EXECUTE on another mount."""
    MAP = 2
    """Open for reading and writing through the page cache, which allows shared writable mappings. One mount at a time
    gets this; the others get DIRECT."""
    DIRECT = 3
    """Open for reading and writing with direct I/O, which allows no shared mapping."""
    EXECUTE = 4
    """A program runs from the file. Conflicts with the three modes above on another mount."""


OpenModes = Annotated[list[OpenMode], msgspec.Meta(max_length=len(OpenMode))]


class Probe(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """Namenode to mount, pushed: process the pending closes of this file, then send `Probed` with this number."""

    number: int
    ino: InodeId


class Probed(msgspec.Struct, frozen=True, array_like=True, tag=48):
    """Mount to namenode: the reply to `Probe`. Returns `Done`.

    The mount has released the locks of closed descriptors, and still has the file open in these modes.
    """

    number: int
    modes: OpenModes
