"""Recovers blocks that the metadata does not know as files under `/lost+found`, using the origins in their headers.

After a metadata restore, datanodes hold the blocks of writes that the restored metadata lacks. Each piece of such a
block goes into a file named after the path it was written for. If that range is already filled (the file was written
twice), the piece goes into the next of `name (2)`, `name (3)` and so on. Inodes that have lost a directory entry are
linked there too.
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
from dfslib.tree import content, extents, holders, keys, records
from dfslib.tree.create import NewInode, create
from dfslib.tree.projects import find_project
from dfslib.tree.transactions.engine import Txn

_DIRECTORY: Final = NewInode(type=FileType.DIRECTORY, mode=0o700)
_FILE: Final = NewInode(type=FileType.FILE, mode=0o600)


class FoundBlock(NamedTuple):
    """An unknown block and its origins, as reported by the datanodes that hold it."""

    ref: BlockRef
    origins: Sequence[Origin]


def adopt(txn: Txn, found: FoundBlock, now_ns: int, *, is_used: bool = False) -> bool:
    """Add the pieces of an unknown block to files under `/lost+found`, and return True.

    If the block is already known, for example from another datanode's report, record its new holders and return False.
    A block without origins becomes a file of its own, unless it `is_used` by other files.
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
    for origin in _valid_origins(found) or ([] if is_used else [whole]):
        _place(txn, ref, origin, now_ns)
    return True


def link_lost_inode(txn: Txn, ino: InodeId, now_ns: int) -> None:
    """Link an inode as `/lost+found/inode-NUMBER`, to replace a directory entry that was overwritten.

    An inode of a project goes to `lost+found` in the project's directory.
    """
    attr = records.get_attr(txn, ino)
    is_inside = attr.project != ino and find_project(txn, attr.project) is not None
    lost_found = _make_directory(txn, [LOST_FOUND], now_ns, attr.project if is_inside else ROOT)
    name = next(one for one in numbered(b"inode-%d" % ino) if records.get_dentry(txn, lost_found, one) is None)
    for parent, lost in records.scan_names(txn, ino):
        if (dentry := records.get_dentry(txn, parent, lost)) is None or dentry.ino != ino:
            txn.delete(keys.name(ino, parent, lost))
    records.put_dentry(txn, lost_found, name, ino, attr.type)
    if attr.is_dir:
        records.put_attr(txn, replace(attr, parent=lost_found))
        for parent, links in ((attr.parent, -1), (lost_found, 1)):
            if (directory := records.find_attr(txn, parent)) is not None:  # it may have been removed since
                records.put_attr(txn, replace(directory, nlink=directory.nlink + links))


def _valid_origins(found: FoundBlock) -> list[Origin]:
    """Return the valid origins, trimmed to the block's size, which was unknown when a streamed write began."""
    size = found.ref.size
    cut = [replace(origin, length=min(origin.length, size - origin.block_offset)) for origin in found.origins]
    return [origin for origin in cut if origin.length > 0 and origin.block_offset >= 0 and origin.offset >= 0]


def _place(txn: Txn, ref: BlockRef, origin: Origin, now_ns: int) -> None:
    names = [name[:NAME_MAX] for name in origin.path.split(b"/") if name not in (b"", b".", b"..")]
    last = names.pop() if names else b"inode-%d" % origin.ino
    directory = _make_directory(txn, [LOST_FOUND, *names], now_ns)
    piece = Extent(0, origin.length, ref.block, origin.block_offset)
    for name in numbered(last):
        dentry = records.get_dentry(txn, directory, name)
        if dentry is None:
            ino = create(txn, directory, name, _FILE, _time_of(ref.block)).ino
        elif dentry.type is not FileType.FILE or _is_occupied(txn, dentry.ino, origin):
            continue
        else:
            ino = dentry.ino
        content.write_content(txn, ino, origin.offset, [piece], _time_of(ref.block))
        return
    _place(txn, ref, Origin(b"block-" + format_block(ref.block).encode(), origin.ino, 0, ref.size), now_ns)


def _is_occupied(txn: Txn, ino: InodeId, origin: Origin) -> bool:
    """Return whether the file is immutable or already has data in the origin's range."""
    if records.get_attr(txn, ino).immutable:
        return True
    return bool(content.read_range(txn, ino, origin.offset, origin.offset + origin.length))


def _make_directory(txn: Txn, names: Sequence[bytes], now_ns: int, here: InodeId = ROOT) -> InodeId:
    """Return the directory at `names`, creating it if needed. A name that a file has taken becomes `name (2)`."""
    for name in names:
        for tried in numbered(name):
            dentry = records.get_dentry(txn, here, tried)
            if dentry is None:
                here = create(txn, here, tried, _DIRECTORY, now_ns).ino
                break
            if dentry.type is FileType.DIRECTORY:
                here = dentry.ino
                break
    return here


def _time_of(block: BlockId) -> int:
    """Return when a block was written, in nanoseconds. Its id starts with the time in milliseconds (runtime.ids)."""
    return (block >> 20) * 1_000_000
