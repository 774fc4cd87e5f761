"""Transaction wrappers that enforce a user's POSIX permissions on every key that an operation reads or writes.

Operations therefore need no checks of their own, and none can be forgotten. Errors match those of the system calls.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, NotPermitted
from dfslib.model import Attr, InodeId, User
from dfslib.namenode.access.permissions import may_read_open_file
from dfslib.security.modes import LIST, READ, SEARCH, WRITE, may, require
from dfslib.tree import keys, records
from dfslib.tree.create import LINKABLE
from dfslib.tree.operations.operation import UserView
from dfslib.tree.transactions.engine import ReadTxn, Txn, Writes

_SETGID: Final = 0o2000
_STICKY: Final = 0o1000
_TREE_MAX: Final = 10_000
"""The most entries whose permissions are checked for one recursive removal."""


class ReadView(UserView):
    """A ReadTxn that raises AccessDenied for keys that the user may not read.

    `by_number` is for mounts, whose kernel checked the mode when the file was opened. As in NFS, the owner then keeps
    access whatever the current mode is.
    """

    def __init__(self, txn: ReadTxn, user: User, *, by_number: bool) -> None:
        self.whole = txn
        self.user = user
        self._by_number = by_number

    @property
    def number(self) -> int:
        return self.whole.number

    def get(self, key: bytes) -> bytes | None:
        kind = key[:1]
        if kind == keys.DENTRIES:
            self._require(keys.parent_of(key), SEARCH)
        elif kind == keys.CHUNKS:
            self._require_content(InodeId(keys.owner(key)))
        return self.whole.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        kind = start[:1]
        if kind == keys.DENTRIES:
            self._require(keys.parent_of(start), LIST)
        elif kind == keys.CHUNKS:
            self._require_content(InodeId(keys.owner(start)))
        elif kind == keys.XATTRS:
            return self._readable_xattrs(start, end)
        return self.whole.scan(start, end)

    def _readable_xattrs(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan the xattrs that the user may read (xattr(7)). A scan includes the values, so the others are hidden."""
        ino = InodeId(keys.owner(start))
        hidden = (b"trusted.",) if may(self.user, records.get_attr(self.whole, ino), READ) else (b"trusted.", b"user.")
        at = len(keys.xattrs(ino))
        return ((key, value) for key, value in self.whole.scan(start, end) if not key.startswith(hidden, at))

    def _require(self, ino: InodeId, wanted: int) -> None:
        require(self.user, records.get_attr(self.whole, ino), wanted)

    def _require_content(self, ino: InodeId) -> None:
        """Require the right to read a file's extents. Writers need them too."""
        attr = records.get_attr(self.whole, ino)
        may_read = may_read_open_file(self.user, attr) if self._by_number else may(self.user, attr, READ)
        if not (may_read or self._may_write(attr)):
            raise AccessDenied

    def _may_write(self, attr: Attr) -> bool:
        return may(self.user, attr, WRITE) or (self._by_number and self._owns(attr))

    def _owns(self, attr: Attr) -> bool:
        return attr.uid == self.user.uid


class WriteView(ReadView):
    """A Txn that enforces the user's permissions and makes the user the owner of new inodes.

    It raises AccessDenied if a mode forbids a change, and NotPermitted if only the owner or root may make it.
    """

    def __init__(self, txn: Txn, user: User, *, by_number: bool) -> None:
        super().__init__(txn, user, by_number=by_number)
        self._txn = txn
        self._parent: InodeId | None = None
        """The directory of the latest lookup, which is the parent of the next inode created."""
        self._made: set[InodeId] = set()
        self._written: set[InodeId] = set()
        """Inodes whose content or entries have changed, so that their times may be updated."""
        self._renamed: set[InodeId] = set()
        """Inodes that have gained or lost a name."""

    def get(self, key: bytes) -> bytes | None:
        if key[:1] == keys.DENTRIES:
            self._parent = keys.parent_of(key)
        return super().get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan a key range without permission checks. The results of an operation's scans never reach the client."""
        return self._txn.scan(start, end)

    def _require_content(self, ino: InodeId) -> None:
        if ino not in self._made:
            super()._require_content(ino)

    @property
    def writes(self) -> Writes:
        return self._txn.writes

    def end_step(self) -> None:
        self._renamed.clear()  # a name changed by one operation of a batch grants no permission to the next
        self._txn.end_step()

    @property
    def initial(self) -> ReadTxn:
        return self._txn.initial

    def show_snapshots(self, view: ReadTxn, prefixes: frozenset[bytes]) -> None:
        self._txn.show_snapshots(view, prefixes)

    def before(self, key: bytes) -> bytes | None:
        return self._txn.before(key)

    def write_all(self, writes: Writes) -> None:
        for key, value in writes.items():
            if value is None:
                self.delete(key)
            else:
                self.put(key, value)

    def put(self, key: bytes, value: bytes) -> None:
        kind = key[:1]
        if kind == keys.INODES:
            value = self._checked_inode(key, value)
        elif kind == keys.DENTRIES:
            self._change_name(key)
            self._renamed.add(records.decode_dentry(value).ino)
        elif kind == keys.CHUNKS:
            self._change_content(InodeId(keys.owner(key)))
        elif kind == keys.XATTRS:
            self._change_xattr(key)
        elif key.startswith(keys.DETACHED):
            self._require_removable(InodeId(keys.state_id(key)))
        elif value == LINKABLE and key.startswith(keys.ORPHANS):  # O_TMPFILE, which adds no entry to check
            assert self._parent is not None
            self._require(self._parent, WRITE | SEARCH)
        self._txn.put(key, value)

    def delete(self, key: bytes) -> None:
        kind = key[:1]
        if kind == keys.DENTRIES:
            self._change_name(key)
        elif kind == keys.CHUNKS:
            self._change_content(InodeId(keys.owner(key)))
        elif kind == keys.XATTRS and keys.owner(key) not in self._renamed:
            self._change_xattr(key)
        self._txn.delete(key)

    def _change_name(self, key: bytes) -> None:
        parent, name = keys.parent_of(key), keys.name_of(key)
        directory = records.get_directory(self._txn, parent)
        require(self.user, directory, WRITE | SEARCH)
        if (dentry := records.get_dentry(self._txn, parent, name)) is not None:
            self._check_sticky(directory, dentry.ino)
            self._renamed.add(dentry.ino)
        self._written.add(parent)

    def _check_sticky(self, directory: Attr, ino: InodeId) -> None:
        """In a sticky directory, allow only the owner of the directory or of the file to remove it."""
        if directory.mode & _STICKY and not self._owns(directory):
            attr = records.find_attr(self._txn, ino)
            if attr is not None and not self._owns(attr):
                raise NotPermitted("only the owner can remove or rename a file in a sticky directory")

    def _change_content(self, ino: InodeId) -> None:
        if ino not in self._made and not self._may_write(records.get_attr(self._txn, ino)):
            raise AccessDenied
        self._written.add(ino)

    def _change_xattr(self, key: bytes) -> None:
        ino = InodeId(keys.owner(key))
        attr, name = records.get_attr(self._txn, ino), key[len(keys.xattrs(ino)) :]
        if name.startswith(b"user."):
            if not self._may_write(attr):
                raise AccessDenied
            if attr.is_dir and attr.mode & _STICKY and not self._owns(attr):
                raise NotPermitted("only the owner can change the extended attributes of a sticky directory")
        elif not (name.startswith(b"system.") and self._owns(attr)):
            raise NotPermitted("only root can change this extended attribute")
        self._written.add(ino)

    def _require_removable(self, ino: InodeId) -> None:
        """Require permission to remove everything below a directory that is removed in one step."""
        waiting, seen = [ino], 0
        while waiting:
            directory = records.get_directory(self._txn, waiting.pop())
            for _, dentry in records.scan_dentries(self._txn, directory.ino):
                seen += 1
                if seen > _TREE_MAX:
                    raise AccessDenied(f"cannot remove more than {_TREE_MAX} entries at once: remove some first")
                require(self.user, directory, READ | WRITE | SEARCH)
                self._check_sticky(directory, dentry.ino)
                if records.named_attr(self._txn, dentry.ino).is_dir:
                    waiting.append(dentry.ino)

    # Attributes

    def _checked_inode(self, key: bytes, value: bytes) -> bytes:
        """Check a write to an inode, and return the value to store, with its owner and set-id bits adjusted."""
        ino, new = keys.inode_of(key), records.decode_attr(value)
        old = records.find_attr(self._txn, ino)
        if old is None:
            self._made.add(ino)
            return records.encode(self._own(new))
        if ino in self._made or ino in self._written:
            # An upload names the owner that the file had on the client. Only a supplementary group is a choice.
            is_chosen = self._owns(old) and new.gid != self.user.gid and new.gid in self.user.groups
            new = replace(new, uid=old.uid, gid=new.gid if is_chosen else old.gid)
        if new.capability and new.capability != old.capability:
            raise NotPermitted("only root can give a file capabilities")
        if ino not in self._made:
            self._require_change(old, new)
        if (new.mode, new.acl) != (old.mode, old.acl):
            if new.gid not in self.user.all_groups:
                new = replace(new, mode=new.mode & ~_SETGID)  # chmod(2)
        elif new.gid != old.gid or new.version != old.version:
            new = replace(new, mode=new.unprivileged_mode)  # chown(2), write(2)
        return records.encode(new)

    def _own(self, new: Attr) -> Attr:
        """Give a new inode the user's uid, and the user's gid unless the directory is setgid."""
        assert self._parent is not None
        inherits = records.get_directory(self._txn, self._parent).mode & _SETGID
        return replace(new, uid=self.user.uid, gid=new.gid if inherits else self.user.gid)

    def _require_change(self, old: Attr, new: Attr) -> None:
        ino, owns = old.ino, self._owns(old)
        if new.uid != old.uid or (new.gid != old.gid and not (owns and new.gid in self.user.all_groups)):
            raise NotPermitted("only root can change a file's owner, or set a group that the owner is not in")
        is_as_by_write = new.mode == old.unprivileged_mode and self._may_write(old)
        if new.mode != old.mode and not (owns or is_as_by_write):
            raise NotPermitted("only the owner can change a file's mode")
        if (new.acl, new.default_acl) != (old.acl, old.default_acl) and not owns:
            raise NotPermitted("only the owner can change a file's ACL")
        drops_capability = old.capability != new.capability  # the kernel requests this before a write or a chown
        if drops_capability and not (owns or self._may_write(old)):
            raise NotPermitted("only the owner and users who may write a file can remove its capabilities")
        if new.immutable != old.immutable:
            raise NotPermitted("only root can set or clear the immutable flag")
        if new.parent != old.parent:  # its `..`
            require(self.user, old, WRITE)
        is_content = (new.size, new.version, new.allocated) != (old.size, old.version, old.allocated)
        if (is_content or new.replication != old.replication) and not self._may_write(old):
            raise AccessDenied
        if is_content:
            self._written.add(ino)
        keeps_times = (new.ctime_ns, new.mtime_ns) == (old.ctime_ns, old.mtime_ns)
        follows = ino in self._written or ino in self._renamed or new.nlink != old.nlink or keeps_times
        if not (follows or owns or drops_capability):  # an explicit request, even if it changes only the ctime
            if new.mtime_ns != new.ctime_ns and not old.is_team:  # a colleague's upload sets them
                raise NotPermitted("only the owner can set a file's times")
            if not self._may_write(old):
                raise AccessDenied
