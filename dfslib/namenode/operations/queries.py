"""What is looked at, each in one snapshot: names, attributes, and where a file's bytes are."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from dfslib.errors import InvalidArgument, NotFound
from dfslib.model import Attr, BlockId, Entry, Extent, FileType, InodeId, NodeId
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.content import read_some, require_whole
from dfslib.namenode.namespace.deferred import find_deferred, find_part
from dfslib.namenode.namespace.exports import require_entries
from dfslib.namenode.namespace.lookup import nearest
from dfslib.namenode.namespace.xattr import list_xattrs
from dfslib.namenode.operations.contents import not_a_file
from dfslib.namenode.operations.operation import Query
from dfslib.namenode.operations.places import ByPath, Inode

_DEFERRED_WITH_LAYOUT: Final = 256 << 10
"""Bytes of deferred blocks that go along with a layout; more are asked for one by one."""


class GetAttr(Query[Attr], frozen=True):
    """Raises NotFound."""

    inode: Inode

    def read(self, txn: ReadTxn) -> Attr:
        return self.inode.attr(txn)


class FindUsable(Query[Attr], frozen=True):
    """An inode that is going to be locked, synced or written, and not only looked at. Raises NotFound."""

    inode: Inode

    def read(self, txn: ReadTxn) -> Attr:
        return self.inode.attr(txn)


class Page(NamedTuple):
    """Entries sorted by name; whether there are more behind them."""

    entries: list[Entry]
    more: bool


class ReadDirectory(Query[Page], frozen=True):
    """Up to `limit` entries behind the name `after`. Raises NotFound, NotADirectory, Exported."""

    ino: InodeId
    after: bytes
    limit: int

    def read(self, txn: ReadTxn) -> Page:
        records.get_directory(txn, self.ino)
        found = list(islice(records.scan_entries(txn, self.ino, self.after), self.limit + 1))
        if not found:
            require_entries(txn, self.ino)
        return Page(found[: self.limit], len(found) > self.limit)


class Whereabouts(NamedTuple):
    """Who holds the blocks of some extents, and the bytes of those that are deferred, b"" where they are too many."""

    holders: dict[BlockId, list[NodeId]]
    deferred: dict[BlockId, bytes]


class FoundLayout(NamedTuple):
    """A file, its extents in a range, None where there are more than were asked for, and where they are."""

    attr: Attr
    extents: list[Extent] | None
    where: Whereabouts


class ReadLayout(Query[FoundLayout], frozen=True):
    """Of bytes [start, end), with up to `limit` extents. Raises NotFound, InvalidArgument for what is no regular
    file."""

    ino: InodeId
    start: int
    end: int
    limit: int

    def read(self, txn: ReadTxn) -> FoundLayout:
        if not 0 <= self.start <= self.end:
            raise InvalidArgument("a range begins before it ends, and not below 0")
        attr = records.get_attr(txn, self.ino)
        if attr.type is not FileType.FILE:
            raise InvalidArgument("not a regular file")
        require_whole(txn, attr)
        return _layout(txn, attr, self.start, self.end, self.limit)


class OpenFile(Query[FoundLayout], frozen=True):
    """What is opened, with up to `limit` extents; of a file above `size_max` bytes they are not even counted. `kept`:
    it is open already, so that it needs no name. Raises NotFound."""

    ino: InodeId
    kept: bool
    size_max: int
    limit: int

    def read(self, txn: ReadTxn) -> FoundLayout:
        attr = records.get_attr(txn, self.ino)
        if attr.type is FileType.FILE and not attr.nlink and not self.kept:
            raise NotFound("the file was removed")
        require_whole(txn, attr)
        if attr.size > self.size_max:
            return FoundLayout(attr, None, Whereabouts({}, {}))
        return _layout(txn, attr, 0, attr.size, self.limit)


class ReadFiles(Query[dict[InodeId, tuple[list[Extent], Whereabouts]]], frozen=True):
    """The extents of several files, and where they are; of those that have more than `limit`, nothing."""

    files: Sequence[InodeId]
    limit: int
    room: int = _DEFERRED_WITH_LAYOUT
    """For deferred bytes."""

    def read(self, txn: ReadTxn) -> dict[InodeId, tuple[list[Extent], Whereabouts]]:
        found = {}
        room = self.room
        for ino in self.files:
            if (extents := records.few_extents(txn, ino, self.limit)) is not None:
                found[ino] = extents, whereabouts(txn, extents, room)
                room -= sum(map(len, found[ino][1].deferred.values()))
        return found


def _layout(txn: ReadTxn, attr: Attr, start: int, end: int, limit: int) -> FoundLayout:
    extents, rest = read_some(txn, attr.ino, start, end, limit) if end > start else ([], None)
    if rest is not None:
        return FoundLayout(attr, None, Whereabouts({}, {}))
    return FoundLayout(attr, extents, whereabouts(txn, extents))


def whereabouts(txn: ReadTxn, extents: Sequence[Extent], room: int = _DEFERRED_WITH_LAYOUT) -> Whereabouts:
    """Of the extents' blocks. `room`: for bytes of deferred ones."""
    found = Whereabouts({}, {})
    for block in dict.fromkeys(extent.block for extent in extents):
        record = records.used_block(txn, block)
        if not record.deferred:
            found.holders[block] = list(record.nodes)
        elif record.size <= room:
            found.deferred[block] = find_deferred(txn, block) or b""
            room -= record.size
        else:
            found.deferred[block] = b""
    return found


class ReadDeferred(Query[bytes], frozen=True):
    """`part_of`: the file whose bytes alone are told, with zeros for all others; it has those `wanted`. Raises NotFound
    where the block has gone on to datanodes, or altogether, or the file has them no more."""

    block: BlockId
    part_of: InodeId | None = None
    wanted: range = range(0)

    def read(self, txn: ReadTxn) -> bytes:
        block, file = self.block, self.part_of
        data = find_deferred(txn, block) if file is None else find_part(txn, block, file, self.wanted)
        if data is None:
            raise NotFound("the block is not deferred any more")
        return data


class ListXattrs(Query[dict[bytes, bytes]], frozen=True):
    """Names and values, sorted. Raises NotFound."""

    inode: Inode

    def read(self, txn: ReadTxn) -> dict[bytes, bytes]:
        return list_xattrs(txn, self.inode.number(txn))


class Writable(NamedTuple):
    """`present`: the file that `Put` is going to replace; None where it makes one. `replication`: as that file has it,
    or the nearest directory that exists."""

    present: Attr | None
    replication: int


class FindWritable(Query[Writable], frozen=True):
    """Raises what `Put` is bound to fail with. `parents`: directories that are missing are going to be made."""

    place: ByPath
    parents: bool = False

    def read(self, txn: ReadTxn) -> Writable:
        try:
            parent, _, attr = self.place.entry(txn)
        except NotFound:
            if not self.parents:
                raise
            return Writable(None, nearest(txn, self.place.target.path.names).replication)
        if attr is None:
            return Writable(None, records.get_attr(txn, parent).replication)
        if attr.type is not FileType.FILE:
            raise not_a_file(attr)
        return Writable(attr, attr.replication)
