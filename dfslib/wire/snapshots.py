"""The bodies of `/snapshots` and `/history`.

A field that ends in `_bytes` after the name of a path is that path percent-encoded. It is present only if the path is
not valid UTF-8.
"""

from __future__ import annotations

import enum
from typing import Final, Literal

import msgspec

from dfslib.wire.messages import AttrBody

LOST_DATA: Final = "its data was deleted from history to free space, or changed through another hard link"
"""Why history may list a file that cannot be read."""


class SnapshotBody(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of the directory `path`. Ids increase with time.

    `kind` is `named`, `hourly`, `daily`, `monthly`, `auto`, or `delete` for an automatic one that precedes a recursive
    delete. It keeps the old versions of everything below `retains`: the root, or the project that contains `path`.
    `frees` is the size in bytes of the data that no other snapshot holds, or null if that is not known yet.
    `revision` changes when a purge may have removed files from it. While it is locked, `locked_until_ns` is when
    the lock will end if there is no outage.
    """

    id: int
    name: str
    path: str
    path_bytes: str = ""
    kind: str
    created_ns: int
    expires_ns: int | None = None
    locked_until_ns: int | None = None
    retains: str = "/"
    frees: int | None = None
    revision: int = 0
    incomplete: bool = False
    """Whether it has lost the data of files, to free space, in a project in or around the requested directory."""


class SnapshotsBody(msgspec.Struct, frozen=True):
    """The snapshots that contain a directory, and those of its subdirectories, oldest first."""

    snapshots: list[SnapshotBody]


class NewSnapshotBody(msgspec.Struct, frozen=True):
    """A snapshot that was just created. It does not include the files of `exports`, the exports below its directory."""

    snapshot: SnapshotBody
    exports: list[str]


class RemovalBody(msgspec.Struct, frozen=True, kw_only=True):
    """How a version stopped being live: it was `deleted`, `replaced` or `truncated` at `time_ns`.

    `token` is the id of the client's token or S3 key, and `token_name` its name while it exists. `mount` names the
    mount or gateway that it used. `uid` is that of the calling process on a mount, and otherwise the token's.
    `user` is the user who has that uid on a shared mount, or else the token's user.
    """

    reason: Literal["deleted", "replaced", "truncated"]
    time_ns: int
    token: str = ""
    token_name: str = ""
    uid: int | None = None
    address: str = ""
    mount: str = ""
    user: str = ""


class ContentsBody(msgspec.Struct, frozen=True, kw_only=True):
    """The files below a directory. If `partial`, there are more: too many to count, or the client may not list them."""

    files: int
    bytes: int
    partial: bool = False


class VersionBody(msgspec.Struct, frozen=True, kw_only=True):
    """A version of the entry at `path`.

    `snapshot` is what to restore it from: the name of a snapshot, or `@ID` for what was kept when it was deleted or
    replaced. `snapshot_ns` is the time of that. Both are null for the live version. `attr.path` is where the version
    can be read. `removal` is null if only snapshots have it, and `contents` for anything but a directory.
    """

    path: str
    path_bytes: str = ""
    snapshot: str | None
    snapshot_ns: int | None
    attr: AttrBody
    removal: RemovalBody | None = None
    contents: ContentsBody | None = None
    may_be_older: bool = False
    """In a list of deleted entries: what the path had last is not kept, or not known to be this."""


class VersionsBody(msgspec.Struct, frozen=True):
    """The versions of one path, newest first, or the deleted entries below a directory, sorted by path.

    A deleted directory stands for everything in it. `more` is set if the list was cut at its limit. To continue a list
    of deleted entries, repeat the request with `after`. A long search is cut too, possibly before it has found any.
    """

    versions: list[VersionBody]
    more: bool = False
    after: str | None = None
    missing: list[str] = []
    """The deleted files that cannot be restored, because history has lost their data. They count towards the limit."""


class DifferenceBody(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A difference between two states of a directory. `path` is relative to it, and empty for the directory itself.

    An `added` or `removed` directory stands for everything in it. `modified` means that the content or attributes
    differ; for a directory, only its own attributes. A rename is a removal and an addition. If a directory replaces an
    entry or is replaced, `removed` directly precedes `added`.
    """

    change: Literal["added", "removed", "modified"]
    path: str
    path_bytes: str = ""
    type: str


class DifferencesBody(msgspec.Struct, frozen=True):
    """All differences, in no particular order."""

    differences: list[DifferenceBody]


class RestoreMode(enum.Enum):
    """What a restore does with the entries that exist at its destination."""

    KEEP = enum.auto()
    OVERWRITE = enum.auto()
    MIRROR = enum.auto()
    """Overwrite them, and remove those that the snapshot lacks."""


class RestoreBody(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one step of a restore or rollback from `snapshot`.

    The counts are of entries in this step: `kept` existed, differ from the snapshot and were left alone. Unless `after`
    is null, repeat the request with it as the parameter `after`. The first step of a rollback returns the name of the
    snapshot from before its first attempt as `saved_as`.
    """

    snapshot: str
    snapshot_ns: int = 0
    may_be_older: bool = False
    """The request named no source, and the path may have had newer content, which was not kept."""
    restored: int = 0
    kept: int = 0
    removed: int = 0
    missing: list[str] = []
    """The destinations of the files that were skipped, because the snapshot has lost their data to free space."""
    after: str | None = None
    saved_as: str | None = None


class PurgeBody(msgspec.Struct, frozen=True):
    """The number of files removed from history so far. Unless `done`, repeat the request to wait for the rest."""

    files: int
    done: bool
