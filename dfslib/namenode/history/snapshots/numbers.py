"""The inode numbers of what is below `.snapshots`.

Mounts and datanodes name files by number alone, so each snapshot's version of an inode needs a number of its own. It is
computed, not stored:

    bit 61     bits 47-60              bits 40-46                           bits 0-39
    1          the snapshot's slot     a directory's level below NAME       the live inode number

The level gives a directory a different number in each `.snapshots` through which it is reached, so that it has only one
parent. Slot 0 with level 0 stands for the `.snapshots` directory of that inode, and with another level for a version
(version_view.py).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dfslib.model import INODES_END, InodeId
from dfslib.tree import keys

FIRST: Final = 1 << 61
"""Numbers from FIRST_SNAPSHOT_INODE up to this one belong to shadow files."""
LEVEL_MAX: Final = 127
"""Deeper directories have this level too."""
_SLOTS: Final = 1 << 14
_SLOT_SHIFT: Final = 47
_LEVEL_SHIFT: Final = 40


class Alias(NamedTuple):
    slot: int
    level: int
    ino: InodeId


def slot_of(generation: int) -> int:
    """Return the slot of a snapshot, which is never 0. A slot is reused after 16,383 generations."""
    return (generation - 1) % (_SLOTS - 1) + 1


def join(slot: int, level: int, ino: InodeId) -> InodeId:
    return InodeId(FIRST | slot << _SLOT_SHIFT | min(level, LEVEL_MAX) << _LEVEL_SHIFT | ino)


def split(number: int) -> Alias:
    """Take a number apart. That of a live inode has slot 0."""
    return Alias(number >> _SLOT_SHIFT & _SLOTS - 1, number >> _LEVEL_SHIFT & LEVEL_MAX, InodeId(number % INODES_END))


def owned_by(ino: int, key: bytes) -> bytes:
    """Return the same key of another inode."""
    return key[:1] + ino.to_bytes(8, "big") + key[keys.OWNER_END :]
