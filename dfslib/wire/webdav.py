"""The calls that a WebDAV gateway makes for its clients, inside `session.ForClient`, and their results.

Names are paths from the root (`objects.tree_name`). Files are read, written and deleted with the calls of
objects.py. Every change checks its preconditions and the locks in the transaction that does the work.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from dfslib.model import FileType, InodeId
from dfslib.wire.objects import UNGUARDED, Guard, Name

LOCK_S_MAX: Final = 3600
"""The longest lock without a refresh. It is how long a client that has died can block others."""
OWNER_BYTES_MAX: Final = 2048
PROPERTY_XATTR: Final = b"user.dav."
"""The prefix of the extended attributes that hold dead properties. `{namespace}name` follows it."""

LockToken = Annotated[str, msgspec.Meta(pattern=r"\Aopaquelocktoken:[0-9a-f-]{36}\Z")]
LockSeconds = Annotated[int, msgspec.Meta(ge=1, le=LOCK_S_MAX)]


class Describe(msgspec.Struct, frozen=True, array_like=True, tag=80):
    """Describe a resource and, unless `after` is None, some of its members after that name. Returns `Described`."""

    name: Name
    guard: Guard = UNGUARDED
    after: bytes | None = None
    with_properties: bool = False
    with_space: bool = False


# Changes. Each returns `objects.Written`, and raises WouldBlock if a lock is in its way.


class MakeCollection(msgspec.Struct, frozen=True, array_like=True, tag=83):
    name: Name
    guard: Guard


class Copy(msgspec.Struct, frozen=True, array_like=True, tag=85):
    """Copy a file, a symbolic link, or a directory without its members, together with its dead properties.

    With `staging`, an existing target is only checked. The copy gets that name in the target's directory instead, and
    `created` is false; a versioned bucket may answer CrossesProjects. `mtime_ns` becomes the modification time of a
    copied file.
    """

    name: Name
    guard: Guard
    target: Name
    may_overwrite: bool
    staging: bytes = b""
    mtime_ns: int | None = None


class Move(msgspec.Struct, frozen=True, array_like=True, tag=86):
    name: Name
    guard: Guard
    target: Name
    may_overwrite: bool


class Patch(msgspec.Struct, frozen=True, array_like=True, tag=87):
    """Set dead properties, or remove those with the value None. Also set the modification time, unless it is None."""

    name: Name
    guard: Guard
    properties: dict[bytes, bytes | None]
    mtime_ns: int | None


class Lock(msgspec.Struct, frozen=True, array_like=True, tag=88):
    """Lock a resource, or create an empty file with the lock. `owner` is the client's description of itself."""

    name: Name
    guard: Guard
    token: LockToken
    is_exclusive: bool
    is_deep: bool
    owner: Annotated[bytes, msgspec.Meta(max_length=OWNER_BYTES_MAX)]
    timeout_s: LockSeconds


class Refresh(msgspec.Struct, frozen=True, array_like=True, tag=89):
    """Restart the timeouts of the submitted locks that cover a resource."""

    name: Name
    guard: Guard
    timeout_s: LockSeconds


class Unlock(msgspec.Struct, frozen=True, array_like=True, tag=90):
    """Release a lock that covers a resource. Raises LockLost if there is none with this token."""

    name: Name
    guard: Guard
    token: str


Change = MakeCollection | Copy | Move | Patch | Lock | Refresh | Unlock
DavCall = Describe | Change


class ActiveLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A lock on the resource whose path has the first `root_depth` components of the described one."""

    token: str
    is_exclusive: bool
    is_deep: bool
    owner: bytes
    left_s: int
    root_depth: int


class Resource(msgspec.Struct, frozen=True, array_like=True):
    """A directory entry, with its own locks. Only a file has an `etag`."""

    name: bytes
    type: FileType
    size: int
    mtime_ns: int
    created_ns: int
    etag: str
    project: InodeId
    properties: dict[bytes, bytes]
    locks: list[ActiveLock]


class Space(msgspec.Struct, frozen=True, array_like=True, gc=False):
    used_bytes: int
    available_bytes: int


class Described(msgspec.Struct, frozen=True, array_like=True, tag=80):
    """A resource, the deep locks of its ancestors, and some members. `space` is by project, with 0 for none."""

    resource: Resource
    inherited: list[ActiveLock]
    members: list[Resource]
    more: bool
    space: dict[InodeId, Space]
