"""Format 8: ACLs and file capabilities move from their own keys into the inode, and take effect.

Earlier formats stored them for `dfs put -a` without checking or enforcing them. A value that cannot be trusted is kept
under the name `trusted.NAME`, where it has no effect.

A chunk's list of extents is a valid page as it is. Long ones are queued for defragmentation, which splits them.
"""

from __future__ import annotations

import struct
from typing import Any, Final

import msgspec

from dfslib.migrations.step import Keys, Step

_ACCESS: Final = b"system.posix_acl_access"
_DEFAULT: Final = b"system.posix_acl_default"
_CAPABILITY: Final = b"security.capability"
_FIELDS: Final = {_ACCESS: 18, _DEFAULT: 19, _CAPABILITY: 20}
"""The position of each in an inode's record."""
_DEFAULTS: Final = (0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, b"", 0, False, 0, b"", b"", b"")
_NAME_AT: Final = 9
_DIRECTORY: Final = 2
_SYMLINK: Final = 3
_OWNER, _USER, _OWNING_GROUP, _GROUP, _MASK, _OTHER = 1, 2, 4, 8, 16, 32
_LONG_CHUNK_BYTES: Final = 512
"""The encoded size of about 25 extents. Defragmentation does not merge fewer."""


def _migrate(txn: Keys) -> None:
    _move_into_inodes(txn)
    for chunk_key in [key for key, value in txn.scan(b"e", b"f") if len(value) > _LONG_CHUNK_BYTES]:
        txn.put(b"sf" + chunk_key[1:], b"")


def _move_into_inodes(txn: Keys) -> None:
    for key, value in [one for one in txn.scan(b"x", b"y") if one[0][_NAME_AT:] in _FIELDS]:
        inode_key, name = b"i" + key[1:_NAME_AT], key[_NAME_AT:]
        if (stored := txn.get(inode_key)) is None:  # damage, which fsck reports
            continue
        inode = msgspec.msgpack.decode(stored)
        field = _capability(inode, value) if name == _CAPABILITY else _acl(inode, name, value)
        txn.delete(key)
        if field is None:
            txn.put(key[:_NAME_AT] + b"trusted." + name, value)
        else:
            inode += _DEFAULTS[len(inode) :]
            inode[_FIELDS[name]] = field
            txn.put(inode_key, msgspec.msgpack.encode(inode))


def _capability(inode: list[Any], value: bytes) -> bytes | None:
    """Return None if the value is malformed or users may write the file. Writes did not drop capabilities then."""
    _, _, mode, uid, *_ = inode
    is_valid = (len(value), value[3:4]) in ((12, b"\1"), (20, b"\2"), (24, b"\3"))
    return value if is_valid and uid == 0 and not mode & 0o022 else None


def _acl(inode: list[Any], name: bytes, value: bytes) -> bytes | None:
    """Return None for an invalid ACL. The mode replaces an access ACL's entries for the owner, the mask and others."""
    if value[:4] != b"\2\0\0\0" or len(value) % 8 != 4 or len(value) > 4 + 128 * 8 or inode[1] == _SYMLINK:
        return None
    entries = list(struct.iter_unpack("<HHI", value[4:]))
    tags = [tag for tag, _, _ in entries]
    users, groups = [_USER] * tags.count(_USER), [_GROUP] * tags.count(_GROUP)
    mask = [_MASK] if users or groups or _MASK in tags else []
    if tags != [_OWNER, *users, _OWNING_GROUP, *groups, *mask, _OTHER] or any(bits > 7 for _, bits, _ in entries):
        return None
    if name == _DEFAULT:
        return value if inode[1] == _DIRECTORY else None
    return value[:4] + value[12:-16] if mask else b""


# At worst every file has an ACL, and LMDB copies every page that a commit changes.
STEP: Final = Step(8, 1.0, _migrate)
