"""The session messages with which a mount reads other clients' changes, to raise inotify events for them.

The namenode keeps nothing for a reader, which names its position in the event feed in every request. The requests
grant and recall no leases. They reveal only entries of directories that the session may list now.
"""

from __future__ import annotations

import enum
from typing import Annotated, Final

import msgspec

from dfslib.model import NAME_MAX, Attr, FileType, InodeId
from dfslib.wire.leases import Inode

ASKED_MAX: Final = 1024
"""The most files or names that one request asks about."""

_Name = Annotated[bytes, msgspec.Meta(max_length=NAME_MAX)]


class ReadChanges(msgspec.Struct, frozen=True, array_like=True, tag=95):
    """Mount to namenode: wait up to a second for changes below the directory `root`. Returns `Changes`.

    Without a `position`, the result is a gap that ends now. `unclosed` are files that were reported as `Writing.OPEN`.
    """

    root: Inode
    position: Annotated[str, msgspec.Meta(max_length=64)] = ""
    unclosed: Annotated[list[Inode], msgspec.Meta(max_length=ASKED_MAX)] = []


class ScanChanges(msgspec.Struct, frozen=True, array_like=True, tag=96):
    """Mount to namenode: report some entries after the name `after` that may have changed. Returns `Changes`.

    With `known`, report instead those of these names that no longer exist.
    """

    root: Inode
    directory: Inode
    since_ns: int
    after: _Name = b""
    known: Annotated[list[_Name], msgspec.Meta(max_length=ASKED_MAX)] = []


class Action(enum.IntEnum):
    CREATED = 0
    MOVED = 1
    DELETED = 2
    WRITTEN = 3
    ATTRIBUTES = 4
    GONE = 5
    """The inode has lost its last name."""


class Writing(enum.IntEnum):
    """The state of a file's content when the change was read."""

    WHOLE = 0
    OPEN = 1
    """Another mount may have it open for writing."""
    SUPERSEDED = 2
    """A later change reports it, or its writer has died."""


class Place(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A name in a directory. `current` is the inode that it led to when the change was read, or 0."""

    directory: InodeId
    name: bytes
    current: InodeId = InodeId(0)


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One change. `old` is the name that a move or a deletion has removed, and `new` is the name in all other cases.

    A move lacks a name that the session may not know. GONE has the last attributes, and a name without its directory.
    """

    action: Action
    ino: InodeId
    type: FileType
    old: Place | None = None
    new: Place | None = None
    writing: Writing = Writing.SUPERSEDED
    attr: Attr | None = None


class Changes(msgspec.Struct, frozen=True, array_like=True, tag=95):
    """Namenode to mount: changes in their order, with the current `paths` of their directories below the root.

    After `ReadChanges`:
    - `position` is where to continue. With `is_gap`, the changes before it are not available.
    - `until_ns` is the namenode's time up to which changes have been reported, or 0 if that has not advanced.
    - `oldest_s` and `newest_s` are the ages of the first and the last change.
    - `unclosed` are the requested files that are still open.

    After `ScanChanges`, `after` is the name at which to continue, or empty. `has_changed` says whether the directory
    has gained or lost entries.
    """

    changes: list[Change] = []
    paths: dict[InodeId, bytes] = {}
    position: str = ""
    is_gap: bool = False
    until_ns: int = 0
    oldest_s: float = 0.0
    newest_s: float = 0.0
    unclosed: list[InodeId] = []
    after: bytes = b""
    has_changed: bool = False
