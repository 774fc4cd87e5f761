"""The operations of a multipart upload. Each includes the target path, so that each checks the token's scope."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from dfslib.errors import DfsError, InvalidArgument
from dfslib.model import Attr, BlockRef, Extent, NodeId
from dfslib.namenode.operations.queries import FindWritable
from dfslib.tree import content, extents, projects, records
from dfslib.tree.attrs import AttrChange
from dfslib.tree.operations.contents import Put, Write
from dfslib.tree.operations.operation import Done, Operation, Query
from dfslib.tree.operations.places import ByPath
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.uploads import Upload, begin_upload, end_upload, get_upload


class BeginUpload(Operation, frozen=True):
    """Start a multipart upload to the path `place`, without changing the file there.

    If `replication` is None, the upload inherits it from that file or its directory.
    """

    place: ByPath
    digest: bytes
    replication: int | None
    parents: bool

    def run(self, txn: Txn, now_ns: int) -> Done:
        found = FindWritable(self.place, self.parents).read(txn)
        replication = found.replication if self.replication is None else self.replication
        return Done(begin_upload(txn, self.digest, replication, now_ns, found.project), created=True)


class FoundUpload(NamedTuple):
    """The attributes of an unfinished upload. `home` is the first datanode that holds its first block, if any."""

    attr: Attr
    home: NodeId | None


class FindUpload(Query[FoundUpload], frozen=True):
    """Look up an unfinished upload. Raises Stale."""

    place: ByPath
    upload: Upload

    def read(self, txn: ReadTxn) -> FoundUpload:
        attr = get_upload(txn, self.upload)
        first, _ = content.read_some(txn, attr.ino, 0, attr.size, 1)
        holders = records.used_block(txn, first[0].block).nodes if first else ()
        return FoundUpload(attr, holders[0] if holders else None)


class WritePart(Operation, frozen=True):
    """Write stored data into an upload, starting at `offset`."""

    place: ByPath
    upload: Upload
    offset: int
    pieces: Sequence[Extent]
    blocks: Sequence[BlockRef]

    def run(self, txn: Txn, now_ns: int) -> Done:
        parts = get_upload(txn, self.upload)
        if not parts.project and projects.count_projects(txn):  # its directory may have become a project since
            with suppress(DfsError):  # the commit reports that
                project = FindWritable(self.place, parents=True).read(txn).project
                records.put_attr(txn, replace(parts, project=project))
        for block in self.blocks:
            extents.add_block(txn, block)
        return Done(content.write_content(txn, self.upload.ino, self.offset, self.pieces, now_ns))


class CommitUpload(Operation, frozen=True):
    """Finish a multipart upload: replace the content of the file at `place` with it, or `append` it to that file.

    The client states the `size` and how many of those bytes are `holes`, so that a missing part is never taken for a
    hole.
    """

    place: ByPath
    upload: Upload
    size: int
    holes: int
    append: bool
    replication: int | None
    change: AttrChange
    parents: Sequence[bytes]
    umask: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        parts = get_upload(txn, self.upload)
        if parts.size > self.size or parts.allocated != self.size - self.holes:
            raise InvalidArgument(
                f"cannot commit {self.size} bytes with {self.holes} in holes: the upload has {parts.allocated} bytes "
                f"and ends at {parts.size}; send the missing parts, or start the upload again"
            )
        pieces = content.read_extents(txn, parts.ino)
        operation: Operation = Put(
            self.place, self.size, pieces, (), self.replication, self.change, self.parents, umask=self.umask
        )
        if self.append:
            operation = Write(self.place, pieces, append=True)
        done = operation.run(txn, now_ns)
        end_upload(txn, parts.ino)
        return done


class AbortUpload(Operation, frozen=True):
    """Drop an upload. Raises Stale."""

    place: ByPath
    upload: Upload

    def run(self, txn: Txn, now_ns: int) -> Done:
        end_upload(txn, get_upload(txn, self.upload).ino)
        return Done(None)
