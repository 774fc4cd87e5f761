"""Operations that change a file's content by pointing it at data that is already stored."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from dfslib.errors import ConditionFailed, DfsError, InvalidArgument, IsADirectory
from dfslib.model import Attr, BlockId, BlockRef, Extent, InodeId
from dfslib.tree import content, extents, keeping, records
from dfslib.tree.attrs import kill_privileges
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import Inode
from dfslib.tree.transactions.engine import Txn


class NotDeferred(Exception):
    """The write cannot be deferred and changed nothing. Store its data on datanodes, then try again."""


class Deferred(msgspec.Struct, frozen=True):
    """New blocks whose data is kept in the metadata store at first.

    The metadata writer thread calls `may_stay` with the file's attributes after the write, to decide whether that is
    allowed.
    """

    blocks: Mapping[BlockId, bytes]
    may_stay: Callable[[Attr], bool] | None = None

    def require(self, attr: Attr) -> None:
        """Raise NotDeferred unless the data may stay in the metadata store for this file."""
        if self.may_stay is not None and not self.may_stay(attr):
            raise NotDeferred


class Write(Operation, frozen=True):
    """Write extents into a file. With `append`, their offsets are relative to its end.

    If `size` is given, the file is first truncated or extended to it. If `version` is not 0 and the file has another,
    this raises ConditionFailed. `mtime_ns` is the time of the write by the client's clock.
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
    caller_uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        ino = self.inode.number(txn)
        if self.version and records.get_attr(txn, ino).version != self.version:
            raise ConditionFailed
        if self.size is not None:
            keeping.truncate(txn, ino, self.size, now_ns)
        for ref in self.blocks:
            extents.add_block(txn, ref)
        if self.kill_privileges:
            kill_privileges(txn, ino)
        deferred = None if self.deferred is None else self.deferred.blocks
        attr = content.write_content(txn, ino, None if self.append else 0, self.pieces, now_ns, deferred, self.mtime_ns)
        if self.deferred is not None:
            self.deferred.require(attr)
        return Done(attr)


class Punch(Operation, frozen=True):
    """Turn bytes [start, end) of a file into a hole."""

    inode: Inode
    start: int
    end: int
    caller_uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        return Done(content.punch(txn, self.inode.number(txn), self.start, self.end, now_ns))


class CopyRange(Operation, frozen=True):
    """Copy a range of a file to `offset` in `target`.

    If the source ends before the range does, raise ConditionFailed with `whole`, and otherwise copy what there is.
    """

    source: content.Range
    target: InodeId
    offset: int
    whole: bool = False
    caller_uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        if self.whole and records.get_attr(txn, self.source.ino).size < self.source.end:
            raise ConditionFailed
        return Done(content.copy_range(txn, self.source, self.target, self.offset, now_ns))


def not_a_file(attr: Attr, path: str = "") -> DfsError:
    """Return the error for using a directory or special file as a regular file."""
    return IsADirectory(path=path) if attr.is_dir else InvalidArgument("not a regular file", path)
