"""What files consist of: bytes that are stored already, and which no file has yet, become a file's."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from dfslib.errors import ConditionFailed, DfsError, InvalidArgument, IsADirectory, NotFound
from dfslib.model import Attr, BlockId, BlockRef, Extent, FileType, InodeId
from dfslib.namenode.metadata.engine import Txn
from dfslib.namenode.namespace import content, extents, records
from dfslib.namenode.namespace.attrs import AttrChange, kill_privileges, set_attrs
from dfslib.namenode.namespace.copy import copy
from dfslib.namenode.namespace.create import NewInode, create, make_directories
from dfslib.namenode.namespace.deferred import add_deferred
from dfslib.namenode.operations.operation import Done, Operation
from dfslib.namenode.operations.places import Inode, Place


class NotDeferred(Exception):
    """The bytes are to go to datanodes first; nothing was changed."""


class Deferred(NamedTuple):
    """A new block whose bytes stay in the metadata at first. `may_stay` is asked about the file as it is then, by the
    thread that writes the metadata."""

    block: BlockId
    data: bytes
    may_stay: Callable[[Attr], bool] = lambda attr: True

    def require(self, attr: Attr) -> None:
        """Raises NotDeferred."""
        if not self.may_stay(attr):
            raise NotDeferred


class Put(Operation, frozen=True):
    """Make a file, new or not, have these bytes. `parents`: directories that are made first where they are missing.

    Raises NotDeferred, as `Write` does."""

    place: Place
    size: int
    pieces: Sequence[Extent]
    blocks: Sequence[BlockRef]
    replication: int | None = None
    change: AttrChange = AttrChange()
    parents: Sequence[bytes] = ()
    deferred: Deferred | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        if self.parents:
            make_directories(txn, self.parents, now_ns)
        parent, name, attr = self.place.entry(txn)
        created = attr is None
        if attr is None:
            new = NewInode(type=FileType.FILE, mode=0o644, replication=self.replication)
            attr = create(txn, parent, name, new, now_ns)
        elif attr.type is not FileType.FILE:
            raise not_a_file(attr)
        elif self.replication is not None and attr.replication != self.replication:
            attr = replace(attr, replication=self.replication)
            records.put_attr(txn, attr)
        if self.deferred is not None:
            add_deferred(txn, self.deferred.block, self.deferred.data)
        for block in self.blocks:
            extents.add_block(txn, block)
        if self.size or not created:
            attr = content.replace_content(txn, attr.ino, self.size, self.pieces, now_ns)
        if self.deferred is not None:
            self.deferred.require(attr)
        if self.change != AttrChange():
            attr = set_attrs(txn, attr.ino, self.change, now_ns)
        return Done(attr, created)


class Write(Operation, frozen=True):
    """Lay bytes over a file, or put them at its end (`append`: offsets count from there).

    `size`: cut the file, or let it grow, to this first. `version`: ConditionFailed where the file has another one; 0
    for any. `mtime_ns`: when it was written, by the clock of who did.
    """

    inode: Inode
    pieces: Sequence[Extent]
    blocks: Sequence[BlockRef] = ()
    deferred: Deferred | None = None
    append: bool = False
    size: int | None = None
    version: int = 0
    kill_privileges: bool = False
    mtime_ns: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        ino = self.inode.number(txn)
        if self.version and records.get_attr(txn, ino).version != self.version:
            raise ConditionFailed
        if self.size is not None:
            content.truncate(txn, ino, self.size, now_ns)
        if self.deferred is not None:
            add_deferred(txn, self.deferred.block, self.deferred.data)
        for ref in self.blocks:
            extents.add_block(txn, ref)
        if self.kill_privileges:
            kill_privileges(txn, ino)
        if self.append:
            attr = content.append_content(txn, ino, self.pieces, now_ns)
        else:
            attr = content.write_content(txn, ino, 0, self.pieces, now_ns)
        if self.deferred is not None:
            self.deferred.require(attr)
        if self.mtime_ns is not None:
            attr = replace(attr, mtime_ns=self.mtime_ns, ctime_ns=self.mtime_ns)
            records.put_attr(txn, attr)
        return Done(attr)


class Punch(Operation, frozen=True):
    """Bytes [start, end) become a hole."""

    inode: Inode
    start: int
    end: int

    def run(self, txn: Txn, now_ns: int) -> Done:
        return Done(content.punch(txn, self.inode.number(txn), self.start, self.end, now_ns))


class CopyRange(Operation, frozen=True):
    """Give `target`, from `offset` on, bytes of another file. `whole`: ConditionFailed where the source ends earlier;
    else they are copied as far as they go."""

    source: content.Range
    target: InodeId
    offset: int
    whole: bool = False

    def run(self, txn: Txn, now_ns: int) -> Done:
        if self.whole and records.get_attr(txn, self.source.ino).size < self.source.end:
            raise ConditionFailed
        return Done(content.copy_range(txn, self.source, self.target, self.offset, now_ns))


class Copy(Operation, frozen=True):
    """Make a file, new or not, have the bytes of another one. `parents`: as in `Put`."""

    source: Place
    target: Place
    parents: Sequence[bytes] = ()

    def run(self, txn: Txn, now_ns: int) -> Done:
        source = self.source.entry(txn)
        if source.attr is None:
            raise NotFound
        with self.target.naming():
            make_directories(txn, self.parents, now_ns)
            target = self.target.entry(txn)
            return Done(copy(txn, source, target, now_ns), created=target.attr is None)


def not_a_file(attr: Attr, path: str = "") -> DfsError:
    """Why bytes cannot be written to what is there."""
    return IsADirectory(path=path) if attr.is_dir else InvalidArgument("not a regular file", path)
