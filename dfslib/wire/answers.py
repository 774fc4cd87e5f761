"""What the namenode answers to the requests of a mount's session (session.py)."""

from __future__ import annotations

import msgspec

from dfslib.model import Attr, BlockId, Entry, Extent, InodeId, NodeId


class Done(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """`directories`: those whose entries were changed, as they are then. `generation`, after `SetLock`: of the locks
    that the session then has on the inode, 0 without any. `receipt`, after `SetLock`: proves the grant in a reclaim."""

    directories: list[Attr] = []
    generation: int = 0
    receipt: bytes = b""


class Attributes(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """`extents`: all of the file's, with `holders` of their blocks, where they were asked for and are few.
    `directories`: those whose entries were changed, as they are then. `deferred`, `passes`: as in `Layout`. `synced`:
    what was written is on disk, even if that was not asked for. `receipt`: that a mount that is bound to a directory
    has the file open by right; for the next `Open` of it where the session is lost. `direct`, after an open with
    `OpenMode.MAP`: another mount may have the file mapped, so this open gets `OpenMode.DIRECT`."""

    attr: Attr
    created: bool = False
    offset: int = 0
    extents: list[Extent] | None = None
    holders: dict[BlockId, list[NodeId]] = {}
    directories: list[Attr] = []
    deferred: dict[BlockId, bytes] = {}
    synced: bool = False
    passes: list[str] = []
    receipt: str = ""
    direct: bool = False


class Content(msgspec.Struct, frozen=True, array_like=True):
    """Of a file: as in `Layout`."""

    extents: list[Extent]
    holders: dict[BlockId, list[NodeId]]
    deferred: dict[BlockId, bytes]


class Entries(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Sorted by name. `more`: ask again after the last one. `files`: the contents of small ones, where they were asked
    for, and as far as they fit into the frame."""

    entries: list[Entry]
    more: bool
    files: dict[InodeId, Content] = {}


class Layout(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Of the file as it is in this `version`. What lies between extents is zeros. `deferred`: blocks that no
    datanode has yet, with their bytes, b"" where ReadDeferred is to be asked for them. `passes`: for a mount that is
    bound to a directory, one for each extent: it reads no more of a block than these (routes.part). `cut_at`:
    nothing is told of the bytes from here on, which is behind the start of the range; only with `GetLayout.may_cut`."""

    version: int
    size: int
    extents: list[Extent]
    holders: dict[BlockId, list[NodeId]]
    deferred: dict[BlockId, bytes] = {}
    passes: list[str] = []
    cut_at: int | None = None


class Target(msgspec.Struct, frozen=True, array_like=True):
    """A datanode that is to hold a block, and where other datanodes reach it. `writing`: the pass to be shown there."""

    node: NodeId
    url: str
    writing: str = ""


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """A new block: `PUT /blocks/ID` with this in X-DFS-Grant, on any datanode, stores it on the targets.
    `required`: copies without which the write does not count. `sending`: the pass for whoever is to send it on."""

    block: BlockId
    targets: list[Target]
    required: int
    sending: str = ""


class Grants(msgspec.Struct, frozen=True, array_like=True, tag=5):
    grants: list[Grant]


class Value(msgspec.Struct, frozen=True, array_like=True, tag=6):
    value: bytes


class Names(msgspec.Struct, frozen=True, array_like=True, tag=7):
    names: list[bytes]


class LockAnswer(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """`held` False: nothing is in the way."""

    held: bool
    write: bool = False
    start: int = 0
    end: int = 0
    pid: int = 0


class SpaceAnswer(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Bytes, divided by the number of copies. `reserve`: as in `Nodes`."""

    total: int
    available: int
    files: int
    reserve: int | None = None


class Exporter(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """`url`: of a WebSocket at the exporter, with the pass for all that this mount may have of the export. The pass is
    asked for at its beginning alone, within an hour. A path alone is one of the namenode, which relays."""

    url: str


class Delegation(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """`attr` None: the directory is not given. Else it is the mount's until `Recall`, with all of its entries,
    or, where it is not `whole`, with none: the mount looks names up. `has_room`: as in `Followed`."""

    attr: Attr | None
    entries: list[Entry] = []
    has_room: bool = False
    whole: bool = True


class Numbers(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """From `first` up to before `end`; nobody else gets them."""

    first: InodeId
    end: InodeId


class Followed(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """`has_room`: the mount may tell of further bytes after it has written them. Else it asks first."""

    has_room: bool


Result = (
    Done | Attributes | Entries | Layout | Grants | Value | Names | LockAnswer | SpaceAnswer | Exporter | Delegation
    | Numbers | Followed
)  # fmt: skip


def told_in(result: Result) -> list[Attr]:
    """The files and directories that an answer is about."""
    if isinstance(result, Entries):
        return [entry.attr for entry in result.entries]
    return [result.attr] if isinstance(result, Attributes) else []
