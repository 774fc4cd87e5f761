"""Where exports are in the tree: each has the directory that was made for it, wherever that is moved."""

from __future__ import annotations

from dfslib.errors import Exists, NotEmpty
from dfslib.model import ROOT, InodeId
from dfslib.namenode.metadata.engine import ReadTxn, Txn
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.attrs import AttrChange, set_attrs, touch_parent
from dfslib.namenode.namespace.create import make_directories
from dfslib.namenode.namespace.exports import ExportRecord, find_export, put_export, scan_exports
from dfslib.namenode.namespace.lookup import is_in_tree


def find_placed(txn: ReadTxn, record: ExportRecord) -> InodeId | None:
    """Where this export is in the tree, if it has a place there."""
    return next((ino for ino, found in scan_exports(txn) if found == record and is_in_tree(txn, ino)), None)


def place_export(txn: Txn, record: ExportRecord, like: AttrChange, now_ns: int) -> InodeId:
    """The directory of an export, made with those above it where it has none. An empty one is taken. `like`: the mode
    and the owner that it gets then, unless somebody has set others: kernels of mounts go by these.

    Raises Exists where another machine has it, NotEmpty, NotADirectory, Exported within another export.
    """
    if (placed := find_placed(txn, record)) is not None:
        return placed
    ino = make_directories(txn, record.path.split(b"/")[1:], now_ns)
    if (other := find_export(txn, ino)) is not None:
        raise Exists(f"another machine exports a folder there ({other.exporter[:8]}): stop that, and `dfs rm -r` it")
    if ino == ROOT or not records.is_empty(txn, ino):
        raise NotEmpty("there are files already: an export takes a new name, or an empty directory")
    touch_parent(txn, ino, now_ns)  # it has other entries now, so a mount that it belongs to gives it back first
    attr = records.get_directory(txn, ino)
    if (attr.mode, attr.uid, attr.gid) == (0o755, 0, 0):
        set_attrs(txn, ino, like, now_ns)
    put_export(txn, ino, record)
    return ino


def path_of(txn: ReadTxn, directory: InodeId, before: bytes) -> bytes | None:
    """Where an export is now; None where it was removed. `before`: where it was once, which is looked at first."""
    if not is_in_tree(txn, directory):
        return None
    here = ROOT
    for name in before.split(b"/")[1:]:
        dentry = records.get_dentry(txn, here, name)
        here = dentry.ino if dentry is not None else ROOT
    if here == directory:
        return before
    names: list[bytes] = []
    while directory != ROOT:
        parent = records.get_directory(txn, directory).parent
        names += [name for name, dentry in records.scan_dentries(txn, parent) if dentry.ino == directory][:1]
        directory = parent
    return b"/" + b"/".join(reversed(names))
