"""Operations that change attributes: chmod(2), chown(2), utimensat(2), truncate(2), setxattr(2)."""

from __future__ import annotations

import enum
from collections.abc import Sequence

from msgspec.structs import replace

from dfslib.model import InodeId
from dfslib.tree import keeping, records, teams
from dfslib.tree.acls import chmod_mode
from dfslib.tree.attrs import AttrChange, kill_privileges, note_access, set_attrs
from dfslib.tree.create import DEFAULT_FILE, create
from dfslib.tree.operations.operation import Done, Operation, user_of
from dfslib.tree.operations.places import Inode, Place
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.xattr import remove_xattr, set_acl, set_xattr


class Origin(enum.Enum):
    """Where new attributes come from. In a team folder, only a user's own choice applies exactly (teams.py)."""

    USER = enum.auto()
    MOUNT = enum.auto()
    UPLOAD = enum.auto()


class SetAttributes(Operation, frozen=True):
    """Change an inode's attributes and, if `size` is given, truncate or extend the file.

    With `grow`, a longer file is not truncated. `kill_privileges` clears the setuid and setgid bits as a write does.
    """

    inode: Inode
    change: AttrChange = AttrChange()
    size: int | None = None
    grow: bool = False
    kill_privileges: bool = False
    caller_uid: int | None = None
    origin: Origin = Origin.USER

    def run(self, txn: Txn, now_ns: int) -> Done:
        attr = self.inode.attr(txn)
        ino = attr.ino
        if self.size is not None and not (self.grow and attr.size >= self.size):
            attr = keeping.truncate(txn, ino, self.size, now_ns, self.caller_uid)
        if self.kill_privileges:
            kill_privileges(txn, ino)
            attr = records.get_attr(txn, ino)
        if (change := self.change) != AttrChange():
            if self.origin is Origin.UPLOAD:
                change = teams.of_upload(attr, change, user_of(txn))
            elif attr.is_team and self.origin is Origin.MOUNT and change.mode is not None:
                change = replace(change, mode=chmod_mode(attr, change.mode))
            attr = set_attrs(txn, ino, change, now_ns)
        return Done(attr)


class Touch(Operation, frozen=True):
    """Set a file's times to now, or create an empty file if the name does not exist."""

    place: Place

    def run(self, txn: Txn, now_ns: int) -> Done:
        parent, name, attr = self.place.entry(txn)
        if attr is None:
            return Done(create(txn, parent, name, DEFAULT_FILE, now_ns), created=True)
        return Done(set_attrs(txn, attr.ino, AttrChange(atime_ns=now_ns, mtime_ns=now_ns), now_ns))


class NoteAccess(Operation, frozen=True):
    """Record the access times of files, in nanoseconds since the epoch."""

    times: Sequence[tuple[InodeId, int]]

    def run(self, txn: Txn, now_ns: int) -> Done:
        for ino, atime_ns in self.times:
            note_access(txn, ino, atime_ns)
        return Done(None)


class SetXattr(Operation, frozen=True):
    """Set an extended attribute. Raises Exists with `create`, NoAttribute with `replace`."""

    inode: Inode
    name: bytes
    value: bytes
    create: bool = False
    replace: bool = False
    caller_uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        ino = self.inode.number(txn)
        return Done(set_xattr(txn, ino, self.name, self.value, now_ns, create=self.create, replace_only=self.replace))


class SetAcl(Operation, frozen=True):
    """Set the ACL `name` for a mount, or remove it if `value` is empty. See `model.AclChange`."""

    inode: Inode
    name: bytes
    value: bytes
    clear_setgid: bool
    caller_uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        return Done(set_acl(txn, self.inode.number(txn), self.name, self.value, now_ns, clear_setgid=self.clear_setgid))


class RemoveXattr(Operation, frozen=True):
    """Remove an extended attribute. Raises NoAttribute."""

    inode: Inode
    name: bytes
    caller_uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        return Done(remove_xattr(txn, self.inode.number(txn), self.name, now_ns))
