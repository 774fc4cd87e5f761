"""The messages that the namenode pushes to a mount, in order with its replies. leases.py has `Recall`."""

from __future__ import annotations

import msgspec

from dfslib.model import NodeId


class Node(msgspec.Struct, frozen=True, array_like=True):
    """A readable datanode and its URL for clients.

    `reading` is the access token for all of its blocks; a path-scoped mount gets none. If `drained`, the datanode is
    about to be removed, and a mount on its host must not use its disk directly. Only a gateway gets `url`, the
    address for servers.
    """

    id: NodeId
    public_url: str
    reading: str = ""
    drained: bool = False
    url: str = ""


class Nodes(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Namenode to mount: the readable datanodes or their free space have changed.

    `reserve` is the space grant: the bytes that the mount may accept from programs before datanodes have stored them.
    It is None if unknown.
    """

    nodes: list[Node]
    reserve: int | None = None


class Waiting(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Namenode to mount: a request of this session is waiting for the mount `holder` to release a directory.

    It is repeated twice a second during the wait, which does not count against the mount's timeout.
    """

    holder: str
