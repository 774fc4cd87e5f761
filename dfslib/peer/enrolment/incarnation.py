"""Incarnations: a random name for each process that uses a volume, to distinguish clones of the volume.

 incarnation.json    {starts, names, place, local}: the number of starts and their names, newest last

A clone shares the history up to the moment of copying. After that each side gains names that the other lacks. The
history has a separate file so that older releases leave it intact.
"""

from __future__ import annotations

import logging
from pathlib import Path
from random import Random
from typing import Annotated, Final, NamedTuple

import msgspec

from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.volume")

_FILE: Final = "incarnation.json"
_NAMES_MAX: Final = 100
"""History length: how many starts the namenode's metadata may lag behind, for example after a restore."""


class _Starts(msgspec.Struct, frozen=True):
    starts: Annotated[int, msgspec.Meta(ge=0)] = 0
    names: list[str] = []
    place: str = ""
    """The directory in which the latest process ran: boot ID, device and inode."""
    local: Annotated[int, msgspec.Meta(ge=0)] = 0
    """How many of the last `names` ran there."""


class Incarnation(NamedTuple):
    """The identity of one datanode process among all those that have used a volume. It is used to detect cloned
    volumes.

    `name` is a random ID, or empty if it could not be recorded on the volume. `starts` is the process's sequence
    number, and `ancestors` lists the names of the earlier processes. The last `ended` of those have certainly exited,
    because they held the same lock.
    """

    name: str
    starts: int
    ancestors: list[str]
    ended: int = 0


NONE: Final = Incarnation("", 0, [])


def begin(root: Path, chance: Random, disk: Disk, place: str = "") -> Incarnation:
    """Give this process a random ID (its incarnation) and durably append it to the volume's start history.

    Call once per process, before joining the namenode.

    Return NONE if the volume is not writable: an unrecorded incarnation would make the next start look like a clone.
    """
    before = _read(root / _FILE)
    name = chance.randbytes(16).hex()
    ended = min(before.local, _NAMES_MAX - 1) if place and place == before.place else 0
    now = _Starts(before.starts + 1, [*before.names, name][-_NAMES_MAX:], place, ended + 1)
    try:
        disk.replace_file(root / _FILE, msgspec.json.encode(now) + b"\n")
    except OSError as error:
        log.warning(event("cannot record this start", root=root, reason=error, action="joining without an incarnation"))
        return NONE
    return Incarnation(name, now.starts, now.names[:-1], ended)


def _read(path: Path) -> _Starts:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Starts)
    except FileNotFoundError:
        return _Starts()
    except (*UNDECODABLE, OSError) as error:
        # The blocks are unaffected. The namenode treats this as an older copy of the volume.
        log.warning(event("the start history cannot be read", path=path, reason=error, action="starting a new one"))
        return _Starts()
