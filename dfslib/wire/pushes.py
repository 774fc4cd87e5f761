"""The messages that the namenode pushes to a mount, in order with its replies (session.py)."""

from __future__ import annotations

import msgspec

from dfslib.model import InodeId, NodeId


class Node(msgspec.Struct, frozen=True, array_like=True):
    """A readable datanode and its URL for clients.

    `reading` is the access token for all of its blocks; a path-scoped mount gets none. If `drained`, the datanode is
    about to be removed, and a mount on its host must not use its disk directly.
    """

    id: NodeId
    public_url: str
    reading: str = ""
    drained: bool = False


class Invalidate(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Namenode to mount: others have changed data that this session caches.

    It lists inodes whose `attributes` changed, inodes whose `contents` (and attributes) changed, and `names` as
    (parent, name). The namenode no longer counts those attributes and names as cached.
    """

    attributes: list[InodeId]
    contents: list[InodeId]
    names: list[tuple[InodeId, bytes]]


class Nodes(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Namenode to mount: the readable datanodes or their free space have changed.

    `reserve` is the space grant: the bytes that the mount may accept from programs before datanodes have stored them.
    It is None if unknown.
    """

    nodes: list[Node]
    reserve: int | None = None


class Recall(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Namenode to mount: release the read leases on these files and names, which another client is about to change.

    The mount confirms with `GaveBack` and this `number`; 0 means that no confirmation is awaited. `directories` are
    exclusive leases to flush and release. With a `number`, the mount must also drop them from its cache, because
    another mount will get them.
    """

    number: int
    files: list[InodeId]
    names: list[tuple[InodeId, bytes]]
    directories: list[InodeId] = []


class Waiting(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Namenode to mount: a request of this session is waiting for the mount `holder` to release a directory.

    It is repeated twice a second during the wait, which does not count against the mount's timeout.
    """

    holder: str
