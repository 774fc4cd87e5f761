"""Blocks that the metadata does not know, made files below `/lost+found` by what their headers tell.

After metadata was restored from a copy, datanodes hold blocks of the changes that it lacks. Each piece of such
a block goes to a file of the path it was written for; where bytes of another block lie there already (a file
that was written twice), to the next of `name`, `name (2)`, `name (3)`. Inodes that have lost a name get one there, too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import (
    LOST_FOUND,
    NAME_MAX,
    ROOT,
    BlockId,
    BlockRef,
    Extent,
    FileType,
    InodeId,
    Origin,
    format_block,
    numbered,
)
from dfslib.namenode.metadata.engine import Txn
from dfslib.namenode.namespace import content, extents, holders, records
from dfslib.namenode.namespace.create import NewInode, create

_FOLDER: Final = NewInode(type=FileType.DIRECTORY, mode=0o700)
_FILE: Final = NewInode(type=FileType.FILE, mode=0o600)


class FoundBlock(NamedTuple):
    """A block as the datanodes that have it describe it."""

    ref: BlockRef
    origins: Sequence[Origin]


def adopt(txn: Txn, found: FoundBlock, now_ns: int) -> bool:
    """Make the pieces of a block parts of files; False where the metadata knows the block.

    Then it only notes who holds it: what another datanode reports of the same block arrives here again.
    """
    ref = found.ref
    known = records.find_block(txn, ref.block)
    if known is not None:
        missing = tuple(node for node in ref.nodes if node not in known.nodes)
        if missing:
            holders.put_block(txn, ref.block, replace(known, nodes=(*known.nodes, *missing)))
        return False
    extents.add_block(txn, ref)
    whole = Origin(b"block-" + format_block(ref.block).encode(), InodeId(0), 0, ref.size)
    for origin in _sound(found) or [whole]:
        _place(txn, ref, origin, now_ns)
    return True


def give_name(txn: Txn, ino: InodeId, now_ns: int) -> None:
    """Enter an inode as `inode-NUMBER`, in the place of an entry that was written over."""
    folder, attr = _folder(txn, [LOST_FOUND], now_ns), records.get_attr(txn, ino)
    name = next(one for one in numbered(b"inode-%d" % ino) if records.get_dentry(txn, folder, one) is None)
    records.put_dentry(txn, folder, name, ino, attr.type)
    if attr.is_dir:
        records.put_attr(txn, replace(attr, parent=folder))
        for parent, links in ((attr.parent, -1), (folder, 1)):
            if (directory := records.find_attr(txn, parent)) is not None:  # it may have been removed since
                records.put_attr(txn, replace(directory, nlink=directory.nlink + links))


def _sound(found: FoundBlock) -> list[Origin]:
    """The origins that lie in the block, cut at its end: a stream's length was not known when it began."""
    size = found.ref.size
    cut = [replace(origin, length=min(origin.length, size - origin.block_offset)) for origin in found.origins]
    return [origin for origin in cut if origin.length > 0 and origin.block_offset >= 0 and origin.offset >= 0]


def _place(txn: Txn, ref: BlockRef, origin: Origin, now_ns: int) -> None:
    names = [name[:NAME_MAX] for name in origin.path.split(b"/") if name not in (b"", b".", b"..")]
    last = names.pop() if names else b"inode-%d" % origin.ino
    directory = _folder(txn, [LOST_FOUND, *names], now_ns)
    piece = Extent(0, origin.length, ref.block, origin.block_offset)
    for name in numbered(last):
        dentry = records.get_dentry(txn, directory, name)
        if dentry is None:
            ino = create(txn, directory, name, _FILE, _time_of(ref.block)).ino
        elif dentry.type is not FileType.FILE or _taken(txn, dentry.ino, origin):
            continue
        else:
            ino = dentry.ino
        content.write_content(txn, ino, origin.offset, [piece], _time_of(ref.block))
        return
    _place(txn, ref, Origin(b"block-" + format_block(ref.block).encode(), origin.ino, 0, ref.size), now_ns)


def _taken(txn: Txn, ino: InodeId, origin: Origin) -> bool:
    """Whether the file has something else there, or nobody may change it."""
    if records.get_attr(txn, ino).immutable:
        return True
    return bool(content.read_range(txn, ino, origin.offset, origin.offset + origin.length))


def _folder(txn: Txn, names: Sequence[bytes], now_ns: int) -> InodeId:
    """The directory these names lead to, made where it is missing; past a file that is in the way, `name (2)`."""
    here = ROOT
    for name in names:
        for tried in numbered(name):
            dentry = records.get_dentry(txn, here, tried)
            if dentry is None:
                here = create(txn, here, tried, _FOLDER, now_ns).ino
                break
            if dentry.type is FileType.DIRECTORY:
                here = dentry.ino
                break
    return here


def _time_of(block: BlockId) -> int:
    """When a block was written: its id begins with milliseconds (runtime.ids)."""
    return (block >> 20) * 1_000_000
