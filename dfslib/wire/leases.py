"""The messages by which the namenode grants and recalls leases, and mounts release them (docs/coherence.md).

A reply grants a notify lease on the inodes and names that it describes, and a read lease on names and on the files
whose layout it includes. Only an exclusive lease is requested, with `Acquire`.
"""

from __future__ import annotations

import enum
from typing import Annotated, Final

import msgspec

from dfslib.model import Attr, Entry, InodeId

Inode = Annotated[InodeId, msgspec.Meta(ge=0)]
"""An inode number from a mount, limited to what fits in a metadata key. msgpack has no integers above 64 bits."""
ALL_OF_THEM: Final = InodeId(0)
"""In a `Release`, stands for all exclusive leases of the session. In a `Recall`, it asks for all open files."""
LEASE_S: Final = 1.0
"""For this long after a request that was answered, a mount may rely on its session and its read leases, and apply
changes under its exclusive ones. A mount that hangs delays a change to what it has read for as long."""
SNAPSHOT_LEASE_S: Final = 1.0
"""A mount may cache an inode of a snapshot for this long after it sent the request. Such a lease is never recalled."""


class Level(enum.IntEnum):
    """What a lease allows its holder to do. Each level includes those below it."""

    NONE = 0
    NOTIFY = 1
    """Cache it. The holder is notified after another client's change."""
    READ = 2
    """Use the cache without a request. Another client's change waits until the lease is released or has expired."""
    IDLE = 3
    """An exclusive lease with nothing to flush. Other clients' reads wait too, but it expires like a read lease."""
    EXCLUSIVE = 4
    """Change a directory locally and flush later. It lasts until it is released or the session ends."""


class Acquire(msgspec.Struct, frozen=True, array_like=True, tag=34):
    """Mount to namenode: request an exclusive lease on a directory, for metadata write-back. Returns `Grant`.

    With `resume`, the mount still has the entries under an idle lease, so the result omits them.
    """

    ino: Inode
    resume: bool = False


class Grant(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Namenode to mount: an exclusive lease on a directory.

    `attr` is None if the lease is refused. If `whole`, `entries` is the complete listing; otherwise it is empty and the
    mount looks names up. If `has_room`, the mount may buffer writes instead of sending each one immediately.
    """

    attr: Attr | None
    entries: list[Entry] = []
    has_room: bool = False
    whole: bool = True


class Recall(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Namenode to mount: lower the leases on these items to the level `to`.

    - READ: another client needs the `directories`. Flush them, and release their exclusive leases.
    - NOTIFY: another client is about to change the `inodes` and `names`. Report which of the files are open.
    - NONE: drop the items from all caches. Another client has changed the attributes of `inodes`, the data and
      attributes of `contents`, or the `names`, given as (parent, name). Or it is about to get an exclusive lease on
      the `directories`, which stand for their attributes and all their entries.

    Unless `number` is 0, the namenode waits for a `Release` with that number.
    """

    to: Level
    inodes: list[InodeId] = []
    names: list[tuple[InodeId, bytes]] = []
    contents: list[InodeId] = []
    directories: list[InodeId] = []
    number: int = 0


class Release(msgspec.Struct, frozen=True, array_like=True, tag=33):
    """Mount to namenode: the mount has lowered its leases on `inodes` to the level `to`. Returns `Done`.

    NONE means that it caches neither the inodes nor their entries. IDLE and READ apply to exclusive leases, which it
    has flushed.

    With `number`, it confirms that `Recall`; the mount has already sent `Open` for the recalled files that programs
    have open. With `refused`, it could not drop the recalled directories and keeps its leases.
    """

    to: Level = Level.NONE
    inodes: list[Inode] = []
    number: int = 0
    refused: bool = False


RENEW: Final = Release()
"""A request that changes nothing. Like any other it renews the leases, and its answer follows all earlier recalls."""
