"""Changes that affect only an inode's attributes: chmod(2), chown(2), utimensat(2)."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from dfslib.errors import InvalidArgument
from dfslib.model import ID_MAX, Attr, InodeId, clamped_time, is_in_snapshot
from dfslib.tree import records
from dfslib.tree.immutable import require_mutable
from dfslib.tree.transactions.engine import Txn


class AttrChange(msgspec.Struct, frozen=True, kw_only=True):
    """Attributes to set. None leaves an attribute unchanged."""

    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    atime_ns: int | None = None
    mtime_ns: int | None = None

    def check(self) -> None:
        """Raise InvalidArgument if a value is out of range."""
        if self.mode is not None and not 0 <= self.mode <= 0o7777:
            raise InvalidArgument("the mode must be between 0 and 7777 (octal)")
        for owner in (self.uid, self.gid):
            if owner is not None and not 0 <= owner <= ID_MAX:
                raise InvalidArgument(f"a uid or gid must be between 0 and {ID_MAX}")


def set_attrs(txn: Txn, ino: InodeId, change: AttrChange, now_ns: int) -> Attr:
    """Apply `change` to an inode and update its ctime. Raises NotFound, InvalidArgument, NotPermitted.

    A file that gets another owner or group loses its capabilities.
    """
    change.check()
    attr = records.get_attr(txn, ino)
    require_mutable(attr)
    if attr.capability and not attr.is_dir and not (change.uid in (None, attr.uid) and change.gid in (None, attr.gid)):
        attr = replace(attr, capability=b"")
    values = {name: getattr(change, name) for name in change.__struct_fields__}
    for name in ("atime_ns", "mtime_ns"):
        if values[name] is not None:
            values[name] = clamped_time(values[name])
    attr = replace(attr, ctime_ns=now_ns, **{name: value for name, value in values.items() if value is not None})
    records.put_attr(txn, attr)
    return attr


def note_access(txn: Txn, ino: InodeId, atime_ns: int) -> None:
    """Set a file's atime after a read, leaving its ctime unchanged. Do nothing if the file no longer exists."""
    attr = records.find_attr(txn, ino)
    if attr is not None and not attr.is_sealed and not is_in_snapshot(ino):
        records.put_attr(txn, replace(attr, atime_ns=atime_ns))


def kill_privileges(txn: Txn, ino: InodeId) -> None:
    """Clear the setuid and setgid bits as a write does (`Attr.unprivileged_mode`). Raises NotPermitted."""
    attr = records.get_attr(txn, ino)
    require_mutable(attr)
    if attr.unprivileged_mode != attr.mode:
        records.put_attr(txn, replace(attr, mode=attr.unprivileged_mode))


def touch_parent(txn: Txn, parent: InodeId, now_ns: int, subdirectories: int = 0) -> None:
    """Update a directory's times after its entries changed, and add `subdirectories` to its link count."""
    touch_directory(txn, records.get_directory(txn, parent), now_ns, subdirectories)


def touch_directory(txn: Txn, attr: Attr, now_ns: int, subdirectories: int) -> None:
    """Update a directory's times and link count like `touch_parent`, given attributes that were just read."""
    records.put_attr(txn, replace(attr, mtime_ns=now_ns, ctime_ns=now_ns, nlink=attr.nlink + subdirectories))
