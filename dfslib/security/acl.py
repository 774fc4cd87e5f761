"""POSIX access control lists (acl(5)) in the format of Linux's `system.posix_acl_*` attributes. No I/O.

A value is a version number and then the entries, sorted by tag. All integers are little-endian.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final, NamedTuple

from dfslib.errors import InvalidArgument, NoSpace
from dfslib.model import CAPABILITY_XATTR, ID_MAX, Attr, User

ACCESS_XATTR: Final = b"system.posix_acl_access"
DEFAULT_XATTR: Final = b"system.posix_acl_default"
ACL_XATTRS: Final = (ACCESS_XATTR, DEFAULT_XATTR)
PERMISSION_XATTRS: Final = (*ACL_XATTRS, CAPABILITY_XATTR)
"""The attributes that the kernel reads by itself, for permission checks, execve(2) and write(2)."""

OWNER: Final = 0x01
USER: Final = 0x02
OWNING_GROUP: Final = 0x04
GROUP: Final = 0x08
MASK: Final = 0x10
OTHER: Final = 0x20

_NO_ID: Final = 0xFFFFFFFF
_HEADER: Final = (2).to_bytes(4, "little")
_ENTRY: Final = Struct("<HHI")
_ENTRIES_MAX: Final = 128
"""ACLs are sent with an inode's attributes, and the longest page of a listing must still fit in one message."""


class AclEntry(NamedTuple):
    """`permissions` are the bits of one class of a mode. Only USER and GROUP entries have an `id`."""

    tag: int
    permissions: int
    id: int = _NO_ID


def pack(entries: Iterable[AclEntry]) -> bytes:
    """Encode entries, keeping the order of those with the same tag."""
    return _HEADER + b"".join(_ENTRY.pack(*entry) for entry in sorted(entries, key=lambda entry: entry.tag))


def unpack(value: bytes) -> Iterator[AclEntry]:
    """Decode a value that `pack` has returned."""
    return map(AclEntry._make, _ENTRY.iter_unpack(value[len(_HEADER) :]))


def entries_for(value: bytes, user: User) -> bytes:
    """Return an ACL without the named entries that do not apply to the user, whose permissions stay the same."""
    own = {USER: (user.uid,), GROUP: user.all_groups}
    return value and pack(entry for entry in unpack(value) if entry.tag not in own or entry.id in own[entry.tag])


def is_private(mode: int) -> bool:
    """Return whether a mode lets only the owner read."""
    return not mode & 0o044


def team_mode(mode: int) -> int:
    """Return `mode` with the owner's permissions added to the mask, as in a team folder (tree/teams.py)."""
    return mode | mode >> 3 & 0o070


def permission_xattr(attr: Attr, name: bytes) -> bytes:
    """Return the value of one of PERMISSION_XATTRS, or b"" if the inode lacks it."""
    if name == ACCESS_XATTR:
        return _access_acl(attr)
    return attr.default_acl if name == DEFAULT_XATTR else attr.capability


def _access_acl(attr: Attr) -> bytes:
    """Return the inode's complete access ACL, or b"" if its mode says everything. See `Attr.acl`."""
    if not attr.acl:
        return b""
    in_mode = (AclEntry(tag, attr.mode >> shift & 0o7) for tag, shift in ((OWNER, 6), (MASK, 3), (OTHER, 0)))
    return pack([*unpack(attr.acl), *in_mode])


def parse(value: bytes) -> list[AclEntry]:
    """Decode and validate a client's value. An empty one has no entries. Raises InvalidArgument, NoSpace."""
    if value in (b"", _HEADER):
        return []
    if not value.startswith(_HEADER) or (len(value) - len(_HEADER)) % _ENTRY.size:
        raise InvalidArgument("an ACL must be in Linux's binary format, version 2, as getfattr(1) shows it")
    entries = [entry if entry.tag in (USER, GROUP) else entry._replace(id=_NO_ID) for entry in unpack(value)]
    if len(entries) > _ENTRIES_MAX:
        raise NoSpace(f"an ACL must not have more than {_ENTRIES_MAX} entries: name groups instead of users")
    tags = [entry.tag for entry in entries]
    users, groups = [USER] * tags.count(USER), [GROUP] * tags.count(GROUP)
    mask = [MASK] if users or groups or MASK in tags else []
    if tags != [OWNER, *users, OWNING_GROUP, *groups, *mask, OTHER]:
        raise InvalidArgument(
            "an ACL must list, in this order: the owner, named users, the owning group, named groups, the mask "
            "(optional if nobody is named), and others"
        )
    if any(entry.permissions > 0o7 or (entry.tag in (USER, GROUP) and entry.id > ID_MAX) for entry in entries):
        raise InvalidArgument("an ACL entry has an invalid id, or permissions other than read, write and execute")
    return entries
