"""Team folders: directories in which the members of some groups can edit each other's files.

The ACLs of a team folder name its groups, and everything in it inherits them. That alone is not enough: the mode's
group bits are the ACL's mask, so a file that arrives as 644 would be read-only for the team. The inodes in a team
folder therefore have `Attr.is_team`, and get the owner's permissions as their mask when they are created, uploaded,
copied or moved there. acls.py applies this to new inodes and to changes of ACLs.
"""

from __future__ import annotations

import stat
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, FileType, User
from dfslib.security import acl
from dfslib.security.acl import GROUP, MASK, OTHER, OWNER, OWNING_GROUP, AclEntry, is_private, team_mode
from dfslib.security.modes import READ, may
from dfslib.tree.acls import inherit
from dfslib.tree.attrs import AttrChange

_ALL: Final = 0o7
_DEFAULT_ENTRIES: Final = (AclEntry(OWNER, _ALL), AclEntry(OWNING_GROUP, 0), AclEntry(MASK, _ALL), AclEntry(OTHER, 0))
"""The owning group gets nothing of its own, because `cp -p` replaces it with a group that others may be in."""


def granted(attr: Attr, gid: int) -> Attr:
    """Return the attributes of an existing inode as part of this group's team folder. Nobody loses access."""
    entries = _effective_entries(attr)
    if not attr.is_team and attr.gid != gid:
        of_old_group = next(entry.permissions for entry in entries if entry.tag == OWNING_GROUP)
        if of_old_group & ~attr.mode & _ALL:
            entries = _with_entry(entries, AclEntry(GROUP, of_old_group, attr.gid))
        entries = [AclEntry(OWNING_GROUP, 0), *(entry for entry in entries if entry.tag != OWNING_GROUP)]
        attr = replace(attr, gid=gid, mode=attr.unprivileged_mode)
    team = AclEntry(GROUP, _ALL, gid)
    attr = replace(attr, is_team=True, mode=team_mode(attr.mode), acl=acl.pack(_with_entry(entries, team)))
    if not attr.is_dir:
        return attr
    named = [entry for entry in acl.unpack(attr.default_acl) if entry.tag in (acl.USER, GROUP)]
    default_acl = acl.pack(_with_entry([*_DEFAULT_ENTRIES, *named], team))
    return replace(attr, mode=attr.mode | stat.S_ISGID, default_acl=default_acl)


def searchable(directory: Attr, tag: int, number: int) -> Attr:
    """Return the attributes of a directory that the user or group `number` may pass through, but not list."""
    entries = _with_entry(_effective_entries(directory), AclEntry(tag, 0o1, number))
    return replace(directory, mode=directory.mode | stat.S_IXGRP, acl=acl.pack(entries))


def _effective_entries(attr: Attr) -> list[AclEntry]:
    """Return the entries of `Attr.acl` within its mask, so that a wider mask gives them nothing more."""
    mask = attr.mode >> 3 & _ALL
    if not attr.acl:
        return [AclEntry(OWNING_GROUP, mask)]
    if attr.is_team and mask == attr.mode >> 6 & _ALL:  # they must follow if the owner gets more permissions
        return list(acl.unpack(attr.acl))
    return [entry._replace(permissions=entry.permissions & mask) for entry in acl.unpack(attr.acl)]


def _with_entry(entries: list[AclEntry], new: AclEntry) -> list[AclEntry]:
    """Add the permissions of a named entry. The result is sorted by id, as setfacl(1) sorts."""
    others = []
    for entry in entries:
        if (entry.tag, entry.id) == (new.tag, new.id):
            new = new._replace(permissions=new.permissions | entry.permissions)
        else:
            others.append(entry)
    return sorted([*others, new], key=lambda entry: entry.id)


def is_entering(source: Attr, target: Attr) -> bool:
    """Return whether a move between these directories brings an entry to a team that it does not belong to yet."""
    return target.is_team and not (source.is_team and _groups(target) <= _groups(source))


def _groups(directory: Attr) -> set[int]:
    return {entry.id for entry in acl.unpack(directory.default_acl) if entry.tag == GROUP}


def moved_in(attr: Attr, directory: Attr, user: User | None, uid: int | None = None) -> Attr:
    """Return the attributes of an inode that is moved into the team folder `directory`.

    The mover is `user` or, if that is None, the process `uid` on a mount, or root. An inode stays as it is unless the
    mover could have given the team a copy of it instead, because a move needs no permission on the file itself.
    """
    mover = uid or 0 if user is None else user.uid
    if mover not in (0, attr.uid):
        if user is None:  # the process's groups are unknown
            is_readable = bool(attr.mode & stat.S_IROTH) or (attr.is_team and not is_private(attr.mode))
        else:
            is_readable = may(user, attr, READ)
        if not is_readable or (attr.nlink > 1 and not attr.is_dir):
            return attr
    if attr.type not in (FileType.FILE, FileType.DIRECTORY):
        return attr
    mode, entries = inherit(directory, team_mode(attr.unprivileged_mode), 0)
    attr = replace(attr, is_team=True, gid=directory.gid, mode=mode, acl=entries)
    return replace(attr, mode=mode | stat.S_ISGID, default_acl=directory.default_acl) if attr.is_dir else attr


def of_upload(attr: Attr, change: AttrChange, user: User | None, *, is_copied: bool = True) -> AttrChange:
    """Adapt the attributes that an upload brings along to the inode `attr`, if that is in a team folder.

    A mode that `is_copied` from the uploader's machine says nothing about the team, so it makes no file private.
    """
    if not attr.is_team:
        return change
    if change.mode is None or (user is not None and user.uid != attr.uid):
        return replace(change, mode=None, gid=None)
    stays_private = is_private(change.mode) and (is_private(attr.mode) or not is_copied)
    mode = change.mode if stays_private else team_mode(change.mode)
    return replace(change, mode=mode | (stat.S_ISGID if attr.is_dir else 0), gid=None)
