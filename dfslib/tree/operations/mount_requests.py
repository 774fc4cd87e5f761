"""Converts a mount's session messages into operations, both single requests and batches of metadata write-back."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from dfslib.errors import InvalidArgument, Stale
from dfslib.model import Attr, BlockId, BlockRef, Extent, FileType, InodeId, clamped_time
from dfslib.security.acl import ACCESS_XATTR, DEFAULT_XATTR
from dfslib.tree import keys, records
from dfslib.tree.attrs import AttrChange
from dfslib.tree.create import NewInode
from dfslib.tree.extents import add_block
from dfslib.tree.keeping import Removal
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.operations.attributes import Origin, SetAcl, SetAttributes
from dfslib.tree.operations.contents import Deferred, Write
from dfslib.tree.operations.names import Create, CreateUnnamed, Link, RemovalKind, Remove, Rename
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByNumber, Named
from dfslib.tree.transactions.engine import Txn
from dfslib.wire import session as wire
from dfslib.wire.paths import check_name

_PIECES_MAX: Final = 1 << 15
"""The most pieces in one write, which blocks all other commits while it runs. Mounts send a quarter of this."""
_SHORT_STEPS_MAX: Final = 32
"""An operation reads about ten keys, and the event loop allows a transaction about 300."""
_offset: Final = attrgetter("offset")


def operation_of(request: wire.Operation, ino: InodeId = wire.NOTHING) -> Operation:
    """Convert a mount's request into an operation. Raises InvalidArgument, NameTooLong.

    `ino` is the reserved number for a new inode, if there is one.
    """
    return _OPERATIONS[type(request)](request, ino)


class Step(msgspec.Struct, frozen=True):
    """One operation of a mount's write-back batch, with its preconditions.

    `found` lists the inode that each name must refer to (NOTHING if it must not exist), so that the operation cannot
    remove, move or replace another client's entry. `file` is the file that it modifies; if that is gone, the operation
    is skipped, or fails if `named` is set. `version` is the mount's version of the file that loses the last name in
    `found` or is truncated, or 0.
    """

    operation: Operation
    time_ns: int
    found: Sequence[tuple[Named, InodeId]] = ()
    file: InodeId = wire.NOTHING
    version: int = 0
    named: bool = False


class Follow(Operation, frozen=True):
    """Apply a mount's write-back batch in order. Raises Stale if it conflicts with another client's change.

    Each operation uses the time that the mount gave it, because the mount derived file versions from those times and
    later operations depend on them.
    """

    steps: Sequence[Step]
    new: Sequence[tuple[Named, InodeId]]
    """The entries that these steps create."""
    is_in_time: Callable[[InodeId], bool]
    """Whether the mount still holds a directory's lease, so that no other client has used it without these changes."""
    inherited: Sequence[InodeId] = ()
    """New directories, whose leases go to the session `holder`."""
    holder: str = ""
    blocks: Sequence[BlockRef] = ()
    """The new blocks that the steps use. If those steps are skipped, the blocks become garbage."""
    is_reserved: Callable[[InodeId], bool] = lambda _: False
    """Whether an inode number was reserved for this mount."""

    @property
    def is_long(self) -> bool:
        return len(self.steps) > _SHORT_STEPS_MAX

    def run(self, txn: Txn, now_ns: int) -> Done:
        for ref in self.blocks:
            add_block(txn, ref)
        if any(_leads_to(txn, name) == ino != wire.NOTHING for name, ino in self.new):
            return Done(None)  # already applied, so long ago that the stored result has expired
        for directory in self.inherited:
            txn.put(keys.lease(directory), self.holder.encode())
        has_removed_trees = next(records.scan_state(txn, keys.DETACHED), None) is not None
        for step in self.steps:
            if step.file != wire.NOTHING and not _file_exists(txn, step):
                continue
            if has_removed_trees:
                self._require_in_tree(txn, step.operation)
            if step.found:
                self._require_as_found(txn, step)
                txn.end_step()  # it removes a name: make that a separate event
            step.operation.run(txn, clamped_time(step.time_ns))
            if step.found:
                txn.end_step()
        return Done(None)

    def _require_in_tree(self, txn: Txn, operation: Operation) -> None:
        """Raise Stale if a late write-back would create an entry in a directory that was removed recursively.

        The garbage collector would delete the entry.
        """
        place = operation.place if isinstance(operation, Create | Link) else None
        if isinstance(place, Named) and not self.is_in_time(place.parent) and not is_in_tree(txn, place.parent):
            raise Stale("another client has removed this directory meanwhile")

    def _require_as_found(self, txn: Txn, step: Step) -> None:
        for name, ino in step.found:
            if _leads_to(txn, name) != ino:
                raise Stale("another client has changed this name meanwhile")
        if step.version:
            name, ino = step.found[-1]
            # While the lease is held, others can write only through open descriptors, and such a file may lose its
            # name. After it ends, they may have written through the name that this step removes.
            if not self.is_in_time(name.parent) and _loses_other_bytes(records.get_attr(txn, ino), step.version):
                raise Stale("another client has written this file meanwhile")


def _file_exists(txn: Txn, step: Step) -> bool:
    """Return whether the file that a write-back operation changes still exists.

    Raises Stale instead if another client has removed a file that the operation writes, or written one that it
    truncates.
    """
    file = records.find_attr(txn, step.file)
    if step.named and (file is None or not file.nlink):
        raise Stale("another client has removed this file meanwhile")
    if step.version and file is not None and file.version != step.version:
        raise Stale("another client has written this file meanwhile")
    return file is not None and not file.is_sealed


def _loses_other_bytes(file: Attr, version: int) -> bool:
    """Return whether removing a name of the file would discard data that the mount has not seen."""
    return file.nlink == 1 and file.version != version


def _leads_to(txn: Txn, name: Named) -> InodeId:
    dentry = records.get_dentry(txn, name.parent, name.name)
    return wire.NOTHING if dentry is None else dentry.ino


def followed(
    steps: Sequence[wire.Step], new_block: Callable[[], BlockId], is_in_time: Callable[[InodeId], bool]
) -> Follow:
    """Convert a write-back batch into an operation, omitting opens and closes. Raises InvalidArgument, NameTooLong."""
    done = [_step(step, new_block) for step in steps if not isinstance(step.operation, wire.Open | wire.Close)]
    blocks = {ref.block: ref for commit in commits_in(steps) for ref in commit.blocks}
    return Follow(done, _new_names(steps), is_in_time, blocks=list(blocks.values()))


def commits_in(steps: Sequence[wire.Step]) -> list[wire.Commit]:
    return [step.operation for step in steps if isinstance(step.operation, wire.Commit)]


def _new_names(steps: Sequence[wire.Step]) -> list[tuple[Named, InodeId]]:
    """Return the directory entries that a write-back batch creates, including later renames of the new inodes."""
    made = {step.ino for step in steps if isinstance(step.operation, wire.Create)}
    names: list[tuple[Named, InodeId]] = []
    for step in steps:
        operation = step.operation
        if isinstance(operation, wire.Create):
            names.append((Named(operation.parent, operation.name), step.ino))
        elif isinstance(operation, wire.Rename) and step.ino in made:
            names.append((Named(operation.new_parent, operation.new_name), step.ino))
    return names


def _step(step: wire.Step, new_block: Callable[[], BlockId]) -> Step:
    request = step.operation
    found: list[tuple[Named, InodeId]] = []
    if isinstance(request, wire.Write):
        require_pieces(request.pieces)
        deferred, extents = _in_deferred_blocks(request.pieces, new_block)
        return Step(write_of(request, extents, deferred=deferred), step.time_ns, file=step.ino, named=step.named)
    if isinstance(request, wire.Commit):
        return Step(write_of(request, request.extents), step.time_ns, file=step.ino, named=step.named)
    if isinstance(request, wire.SetAttr):
        return Step(operation_of(request), step.time_ns, file=step.ino, version=step.version, named=step.named)
    if isinstance(request, wire.Create):
        request = replace(request, exclusive=True)  # the mount created it as a new entry
    elif isinstance(request, wire.Unlink | wire.Rmdir | wire.Rename):
        found = [(Named(request.parent, request.name), step.ino)]
    if isinstance(request, wire.Rename):
        found.append((Named(request.new_parent, request.new_name), step.replaced))
    return Step(operation_of(request, step.ino), step.time_ns, found, version=step.version if found else 0)


def _in_deferred_blocks(
    pieces: Sequence[wire.Piece], new_block: Callable[[], BlockId]
) -> tuple[Deferred, list[Extent]]:
    """Divide the pieces among blocks of up to DEFERRED_MAX bytes, because readers fetch a deferred block whole."""
    data, size = b"".join([piece.data for piece in pieces]), wire.DEFERRED_MAX
    blocks = {new_block(): data[start : start + size] for start in range(0, len(data), size)}
    ids = list(blocks)
    extents: list[Extent] = []
    position = 0
    for piece in pieces:
        offset, end = piece.offset, piece.offset + len(piece.data)
        while offset < end:
            index, block_offset = divmod(position, size)
            length = min(end - offset, size - block_offset)
            extents.append(Extent(offset, length, ids[index], block_offset))
            offset, position = offset + length, position + length
    return Deferred(blocks), extents


def write_of(
    request: wire.Write | wire.Commit,
    extents: Sequence[Extent],
    *,
    blocks: Sequence[BlockRef] = (),
    deferred: Deferred | None = None,
    size: int | None = None,
) -> Write:
    return Write(
        ByNumber(request.ino), extents, blocks, deferred, append=request.append, size=size, version=request.version,
        kill_privileges=request.kill_privileges, mtime_ns=request.mtime_ns, caller_uid=request.caller_uid,
    )  # fmt: skip


def require_pieces(pieces: Sequence[wire.Piece] | Sequence[Extent]) -> None:
    """Raise InvalidArgument if a write has too many pieces or a negative offset."""
    if len(pieces) > _PIECES_MAX:
        raise InvalidArgument(f"a write must have at most {_PIECES_MAX} pieces")
    if min(map(_offset, pieces), default=0) < 0:
        raise InvalidArgument("the offset must not be negative")


def _create(request: wire.Create, ino: InodeId) -> Operation:
    if not request.exclusive and request.kind is not FileType.FILE:
        raise InvalidArgument("only regular files can be created without the exclusive flag")
    new = NewInode(
        type=request.kind, mode=request.mode, uid=request.uid, gid=request.gid, rdev=request.rdev,
        target=request.target, ino=ino, umask=request.umask,
    )  # fmt: skip
    return Create(_new_name(request.parent, request.name), new, request.exclusive)


def _create_unnamed(request: wire.CreateUnnamed, _: InodeId) -> Operation:
    new = NewInode(type=FileType.FILE, mode=request.mode, umask=request.umask, uid=request.uid, gid=request.gid)
    return CreateUnnamed(Named(request.parent, b""), new)


def _link(request: wire.Link, _: InodeId) -> Operation:
    return Link(ByNumber(request.ino), _new_name(request.parent, request.name), request.caller_uid)


def _unlink(request: wire.Unlink, _: InodeId) -> Operation:
    return Remove(Named(request.parent, request.name), RemovalKind.FILE, Removal(uid=request.caller_uid))


def _rmdir(request: wire.Rmdir, _: InodeId) -> Operation:
    return Remove(Named(request.parent, request.name), RemovalKind.EMPTY_DIRECTORY, Removal(uid=request.caller_uid))


def _rename(request: wire.Rename, _: InodeId) -> Operation:
    if request.exchange and request.whiteout is not None:
        raise InvalidArgument("an exchange cannot leave a whiteout")
    target = _new_name(request.new_parent, request.new_name)
    source = Named(request.parent, request.name)
    return Rename(source, target, request.noreplace, request.exchange, request.whiteout, request.caller_uid)


def _set_attributes(request: wire.SetAttr, _: InodeId) -> Operation:
    if (acl := request.acl) is not None:
        if request != wire.SetAttr(request.ino, acl=acl, caller_uid=request.caller_uid):
            raise InvalidArgument("a request that sets an ACL cannot change other attributes")
        name = DEFAULT_XATTR if acl.default else ACCESS_XATTR
        return SetAcl(ByNumber(request.ino), name, acl.value, acl.clear_setgid, request.caller_uid)
    change = AttrChange(
        mode=request.mode, uid=request.uid, gid=request.gid, atime_ns=request.atime_ns, mtime_ns=request.mtime_ns
    )
    return SetAttributes(
        ByNumber(request.ino), change, request.size, request.grow, request.kill_privileges, request.caller_uid,
        Origin.MOUNT,
    )  # fmt: skip


def _new_name(parent: InodeId, name: bytes) -> Named:
    check_name(name)
    if name in (b".", b".."):
        raise InvalidArgument("'.' and '..' cannot be used as file names")
    return Named(parent, name)


_OPERATIONS: Final[Mapping[type, Callable[[Any, InodeId], Operation]]] = {
    wire.Create: _create,
    wire.CreateUnnamed: _create_unnamed,
    wire.Link: _link,
    wire.Unlink: _unlink,
    wire.Rmdir: _rmdir,
    wire.Rename: _rename,
    wire.SetAttr: _set_attributes,
}
