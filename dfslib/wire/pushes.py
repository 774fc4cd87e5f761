"""What a namenode tells a mount unasked, in order with its answers (session.py)."""

from __future__ import annotations

import msgspec

from dfslib.model import InodeId, NodeId


class Node(msgspec.Struct, frozen=True, array_like=True):
    """A datanode that can be read from: where clients reach it. `reading`: the pass that is to be shown there, for all
    blocks; a mount that is bound to a directory has none. `drained`: it is to be taken away, and a mount of its host
    leaves its disk alone."""

    id: NodeId
    public_url: str
    reading: str = ""
    drained: bool = False


class Invalidate(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Others changed what this session has cached: `attributes` of inodes, their `contents` (and attributes), and
    `names` (parent, name). It has the inodes' attributes and the names cached no more."""

    attributes: list[InodeId]
    contents: list[InodeId]
    names: list[tuple[InodeId, bytes]]


class Nodes(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The datanodes that can be read from have changed to these, or their room has. `reserve`: bytes that the mount
    may take from programs before datanodes have them; None where nobody knows."""

    nodes: list[Node]
    reserve: int | None = None


class Recall(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Somebody is about to change these files, or where these names lead.
    `number`: for `GaveBack`; 0 where none is waited for. `directories`: to be given back with all that was done
    there; with a `number`, to be forgotten, since they are going to be another mount's."""

    number: int
    files: list[InodeId]
    names: list[tuple[InodeId, bytes]]
    directories: list[InodeId] = []


class Waiting(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """A request of this session waits for a directory that the mount named `holder` has not returned. Repeated twice a
    second for as long as that lasts; the time does not count against the mount's timeout."""

    holder: str
