"""The location of exports in the tree. An export stays attached to its directory when that is renamed."""

from __future__ import annotations

from dfslib.errors import Exists, NotEmpty, NotPermitted
from dfslib.model import ROOT, InodeId
from dfslib.tree import object_index, records
from dfslib.tree.attrs import AttrChange, set_attrs, touch_parent
from dfslib.tree.create import make_directories
from dfslib.tree.exports import ExportRecord, find_export, put_export, scan_exports
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.transactions.engine import ReadTxn, Txn


def find_placed(txn: ReadTxn, record: ExportRecord) -> InodeId | None:
    """Return the directory of this export, or None if it has none in the tree."""
    return next((ino for ino, found in scan_exports(txn) if found == record and is_in_tree(txn, ino)), None)


def place_export(txn: Txn, record: ExportRecord, like: AttrChange, now_ns: int) -> InodeId:
    """Return the directory of an export, creating it and its ancestors or adopting an empty directory if needed.

    The directory gets the mode and owner in `like` unless its own were changed from the defaults, because the kernels
    of mounts check access against them. Raises Exists if another machine exports there, NotEmpty, NotADirectory,
    Exported if the path is inside another export, and NotPermitted in a versioned bucket, whose versions it would hide.
    """
    if (placed := find_placed(txn, record)) is not None:
        return placed
    ino = make_directories(txn, record.path.split(b"/")[1:], now_ns, for_setting=True)
    if (other := find_export(txn, ino)) is not None:
        raise Exists(
            f"another machine ({other.exporter[:8]}) exports a folder at this path: stop that export, "
            "then remove the path with `dfs rm -r`"
        )
    if ino == ROOT or not records.is_empty(txn, ino):
        raise NotEmpty("cannot export over existing files: choose a new path or an empty directory")
    if object_index.enclosing(txn, ino):
        raise NotPermitted("cannot export into a versioned bucket: choose a path outside it")
    touch_parent(txn, ino, now_ns)  # its entries change, so this recalls any lease on it
    attr = records.get_directory(txn, ino)
    if (attr.mode, attr.uid, attr.gid) == (0o755, 0, 0):
        set_attrs(txn, ino, like, now_ns)
    put_export(txn, ino, record)
    return ino
