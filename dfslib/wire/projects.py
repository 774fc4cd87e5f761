"""The bodies of `/projects` and `/quotas`."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

NO_LIMIT: Final = "none"
"""As the value of `max_bytes` or `max_files` in a request: remove that limit."""
LIMIT_MAX: Final = 1 << 60
State = Literal["marking", "ready", "removing"]


class ProjectBody(msgspec.Struct, frozen=True, kw_only=True):
    """A project: a directory with usage counters and an optional quota. `id` is the directory's inode number.

    While `state` is `marking`, existing files are still being counted. `bytes` is the data in its files, without holes
    and replicas. It includes `unnamed_bytes`, the data of unfinished uploads and of deleted files that are not freed
    yet. `files` counts inodes of all types, including the `directories`. A limit is null if there is none.
    `shared_files` have hard links both inside and outside. `exports` is the number of exports in it, whose files are
    not counted. `path_bytes` is the percent-encoded path, or empty if the path is valid UTF-8.

    `history_bytes` is the data that only its versions and snapshots hold, as last measured. Named and scheduled
    snapshots need `kept_bytes` of that; the rest counts as free space. `charged_bytes` of those are needed only by
    snapshots that were taken without admin rights, and count towards the quota in addition to `bytes`.
    """

    id: int
    path: str
    path_bytes: str = ""
    state: State
    bytes: int
    files: int
    directories: int
    max_bytes: int | None
    max_files: int | None
    unnamed_bytes: int = 0
    shared_files: int = 0
    exports: int = 0
    history_bytes: int = 0
    kept_bytes: int = 0
    charged_bytes: int = 0


class ProjectsBody(msgspec.Struct, frozen=True):
    """The project that contains a path, or the projects below that path, sorted by path."""

    projects: list[ProjectBody]
