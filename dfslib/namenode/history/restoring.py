"""Copies a file or a tree from a snapshot into the live tree, a bounded part per transaction.

The copies share the snapshot's blocks. Entries are visited depth first in name order, so a path is enough to continue,
also on another namenode, and repeating a part changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.errors import Exists, Stale
from dfslib.model import CAPABILITY_XATTR, SNAPSHOTS, Attr, FileType, InodeId, User, is_in_snapshot
from dfslib.namenode.history import numbers
from dfslib.namenode.history.saving import is_modified
from dfslib.namenode.metadata.engine import Txn
from dfslib.namenode.namespace import content, keys, records
from dfslib.namenode.namespace.attrs import AttrChange, set_attrs
from dfslib.namenode.namespace.create import NewInode, create
from dfslib.namenode.namespace.exports import require_entries
from dfslib.namenode.namespace.link import link
from dfslib.namenode.namespace.lookup import Location
from dfslib.namenode.namespace.unlink import detach
from dfslib.namenode.namespace.xattr import IMMUTABLE, list_xattrs, remove_xattr, set_xattr
from dfslib.security.modes import LIST, READ, require
from dfslib.wire.snapshots import RestoreMode

_WRITES_MAX: Final = 500
_ENTRIES_MAX: Final = 200
"""Keys written and entries visited per transaction: about 15 ms, during which other commits wait."""
_PRIVILEGED: Final = (b"trusted.", b"security.")
_SET_IDS: Final = 0o6000
_DISPLACED: Final = SNAPSHOTS + b" (restored)"
"""The name for a stored entry `.snapshots` whose directory shows its snapshots under that name by now."""


class Position(msgspec.Struct, frozen=True, array_like=True):
    """Where a restore continues: after the entry `after` of the directory with the relative path `directory`.

    Inodes above `last_inode` were created after it began.
    """

    last_inode: int
    directory: Sequence[bytes]
    after: bytes


class _Level(msgspec.Struct):
    """A directory of the snapshot, its live counterpart, and the last name done."""

    source: Attr
    target: InodeId
    path: tuple[bytes, ...]
    after: bytes = b""
    names: Iterator[bytes] | None = None


class Restore:
    """One transaction of a restore from the inode `source`, in a snapshot, to `target`, for `user`.

    The transaction enforces the user's right to write. Errors get the path relative to the target.
    """

    def __init__(self, txn: Txn, source: Attr, mode: RestoreMode, user: User | None, now_ns: int) -> None:
        self._txn = txn
        self._source = source
        self._mode = mode
        self._user = user
        self._now_ns = now_ns
        self._last_inode = 0
        self._levels: list[_Level] = []
        self._left = _ENTRIES_MAX
        self.path: tuple[bytes, ...] = ()
        """The relative path of the entry being restored."""
        self.restored = self.kept = self.removed = 0

    def run(self, target: Location, position: Position | None) -> Position | None:
        """Restore the next entries, and return where to continue, or None at the end.

        Raises Exists if the target is kept although it differs, Stale if a directory that is being filled has been
        removed, and the errors of the namespace.
        """
        if position is None:
            self._last_inode = records.last_inode(self._txn)
            if target.attr is not None and target.attr.is_dir:
                require_entries(self._txn, target.attr.ino)
            self._restore(self._source, target)
            if self.kept:
                raise Exists("the path exists and differs: restore to another path, or overwrite it by force")
        else:
            self._resume(target, position)
        while self._levels:
            level = self._levels[-1]
            if self._left <= 0 or len(self._txn.writes) > _WRITES_MAX:
                return Position(self._last_inode, level.path, level.after)
            self._left -= 1
            self._advance(level)
        return None

    def create_like(self, source: Attr, parent: InodeId, name: bytes) -> Attr:
        """Create an empty inode with the type, owner and permissions of `source`. Its owner may fill a directory."""
        new = NewInode(
            type=source.type, mode=0o700, rdev=source.rdev, target=source.target, replication=source.replication
        )
        made = create(self._txn, parent, name, new, self._now_ns)
        if source.is_dir:
            self._copy_metadata(replace(source, mode=source.mode | (0o700 if self._user else 0)), made.ino)
        return made

    def _resume(self, target: Location, position: Position) -> None:
        self._last_inode = position.last_inode
        source: Attr | None = self._source
        live = target.attr
        for depth, name in enumerate([*position.directory, position.after]):
            if source is None or live is None or not (source.is_dir and live.is_dir):
                raise Stale("a directory was removed while it was being restored: start again")
            require(self._user, source, LIST)
            self._levels.append(_Level(source, live.ino, tuple(position.directory[:depth]), name))
            if depth < len(position.directory):
                source, live = self._find(source.ino, name), self._place(live.ino, name).attr

    def _advance(self, level: _Level) -> None:
        if level.names is None:
            listed = [level.source.ino, *([level.target] if self._mode is RestoreMode.MIRROR else [])]
            each = [(name for name, _ in records.scan_dentries(self._txn, ino, level.after)) for ino in listed]
            level.names = (name for name, _ in groupby(merge(*each)))
        if (name := next(level.names, None)) is None:
            self.path = self._levels.pop().path
            self._finish_directory(level)
            return
        level.after, self.path = name, (*level.path, name)
        self._txn.end_step()
        if (source := self._find(level.source.ino, name)) is not None:
            self._restore(source, self._place(level.target, name))
        elif not self._is_export(self._find(level.target, name)) and not self._is_displaced(level.source.ino, name):
            detach(self._txn, level.target, name, self._now_ns)
            self.removed += 1

    def _restore(self, source: Attr, target: Location) -> None:
        parent, name, live = target
        if self._is_export(live):
            return
        if source.is_dir or source.type is FileType.FILE:
            require(self._user, source, LIST if source.is_dir else READ)
        if live is not None and source.is_dir and live.is_dir:
            self._levels.append(_Level(source, live.ino, self.path))
            return
        if live is not None and (not self._may_replace(live) or _is_unchanged(source, live)):
            self.kept += (live.type, live.size, live.mtime_ns) != (source.type, source.size, source.mtime_ns)
            return
        self.restored += 1
        twin = self._restored_twin(source) if source.nlink > 1 and not source.is_dir else None
        if live is not None and live.ino == twin:
            return
        is_original = live is not None and live.ino == numbers.split(source.ino).ino
        if live is None or twin or not (is_original and self._mode is RestoreMode.MIRROR):
            if live is not None:
                detach(self._txn, parent, name, self._now_ns)
                self._txn.end_step()
            if twin:
                link(self._txn, twin, parent, name, self._now_ns)
                return
            live = self.create_like(source, parent, name)
        if source.is_dir:
            self._levels.append(_Level(source, live.ino, self.path))
            return
        if source.type is FileType.FILE and (source.size or live.size):
            content.share_content(self._txn, source.ino, live.ino, self._now_ns)
        self._copy_metadata(source, live.ino)

    def _may_replace(self, live: Attr) -> bool:
        """Only a rollback, which has taken a snapshot, replaces a whole directory by a file."""
        if live.is_dir:
            return self._mode is RestoreMode.MIRROR and bool(self._levels)
        return self._mode is not RestoreMode.KEEP

    def _finish_directory(self, level: _Level) -> None:
        """Restore a directory's attributes, now that its entries no longer change its times."""
        live = records.get_directory(self._txn, level.target)
        is_wanted = self._mode is not RestoreMode.KEEP or live.ino > self._last_inode
        if is_wanted and not _is_unchanged(level.source, live) and (self._user is None or self._user.uid == live.uid):
            self._copy_metadata(level.source, live.ino)

    def _copy_metadata(self, source: Attr, ino: InodeId) -> None:
        """Give an inode the attributes of `source`. A user cannot give files away, or set privileged attributes."""
        txn, now_ns, user = self._txn, self._now_ns, self._user
        change = AttrChange(
            mode=source.mode, uid=source.uid, gid=source.gid, atime_ns=source.atime_ns, mtime_ns=source.mtime_ns
        )
        wanted, present = list_xattrs(txn, source.ino), list_xattrs(txn, ino)
        if user is not None:
            is_own = user.uid == source.uid and source.gid in user.all_groups
            change = (
                replace(change, uid=None)
                if is_own
                else replace(change, mode=source.mode & ~_SET_IDS, uid=None, gid=None)
            )
            wanted, present = (
                {k: v for k, v in one.items() if not k.startswith(_PRIVILEGED)} for one in (wanted, present)
            )
        last = {name: wanted.pop(name) for name in (CAPABILITY_XATTR, IMMUTABLE) if name in wanted}
        for name in sorted(present.keys() - wanted.keys() - {IMMUTABLE}):
            remove_xattr(txn, ino, name, now_ns)
        for name, value in reversed(wanted.items()):  # `user.` first, because an ACL may take away the right to set it
            if present.get(name) != value:
                set_xattr(txn, ino, name, value, now_ns)
        set_attrs(txn, ino, change, now_ns)
        for name, value in last.items():  # a new owner would drop the first, and the second forbids all changes
            set_xattr(txn, ino, name, value, now_ns)

    def _restored_twin(self, source: Attr) -> InodeId | None:
        """Return the live file for an earlier name of the same inode, to which this one becomes a hard link."""
        for parent, name in records.scan_names(self._txn, source.ino) if self._levels else ():
            self._left -= 1
            path = self._source_path(parent)
            if path is not None and (*path, name) < self.path and (live := self._live_at((*path, name))) is not None:
                is_original = (live.ino, live.version) == (numbers.split(source.ino).ino, source.version)
                is_restored = self._mode is not RestoreMode.KEEP or live.ino > self._last_inode or is_original
                if is_restored and live.type is source.type and not live.immutable:
                    return live.ino
        return None

    def _source_path(self, directory: InodeId) -> list[bytes] | None:
        """Return the path below the source of a directory, given its live number, or None if it is elsewhere."""
        slot, _, top = numbers.split(self._source.ino)
        path: list[bytes] = []
        while directory != top:
            if (place := next(records.scan_names(self._txn, numbers.join(slot, 0, directory)), None)) is None:
                return None
            directory = place[0]
            path.append(place[1])
        return path[::-1]

    def _live_at(self, path: Sequence[bytes]) -> Attr | None:
        found: Attr | None = records.get_attr(self._txn, self._levels[0].target)
        for name in path:
            found = self._place(found.ino, name).attr if found is not None and found.is_dir else None
        return found

    def _find(self, parent: InodeId, name: bytes) -> Attr | None:
        dentry = records.get_dentry(self._txn, parent, name)
        return None if dentry is None else records.named_attr(self._txn, dentry.ino)

    def _place(self, parent: InodeId, name: bytes) -> Location:
        found = self._find(parent, name)
        if found is not None and is_in_snapshot(found.ino):
            return Location(parent, _DISPLACED, self._find(parent, _DISPLACED))
        return Location(parent, name, found)

    def _is_displaced(self, source: InodeId, name: bytes) -> bool:
        return name == _DISPLACED and self._find(source, SNAPSHOTS) is not None

    def _is_export(self, live: Attr | None) -> bool:
        return live is not None and live.is_dir and self._txn.get(keys.export(live.ino)) is not None


def _is_unchanged(source: Attr, live: Attr) -> bool:
    """Return whether a live inode is the one in the snapshot, and has not changed since."""
    return not is_modified(replace(source, ino=numbers.split(source.ino).ino, parent=live.parent), live)
