"""JSON bodies of `GET /cluster/mounts`."""

from __future__ import annotations

import msgspec


class MountBody(msgspec.Struct, frozen=True):
    """A mount that has a session, or was evicted within the last day.

    - `locks`: the locks that its programs hold.
    - `directories`: its exclusive directory leases.
    - `recalls`, `fences`: how many such leases were recalled from it, and how many were taken by eviction.
    - `untold`: its unflushed changes, as it last reported.
    - `lost`: files whose write-back failed or conflicted without any program being notified.
    - `blocking_s`: how long others have been waiting for it, if that is unusually long.
    - `evicted`: why it was last evicted, or "".
    """

    name: str
    connected: bool
    version: str
    locks: int
    directories: int
    recalls: int
    fences: int
    untold: int
    lost: int
    blocking_s: float = 0.0
    evicted: str = ""


class MountsBody(msgspec.Struct, frozen=True):
    """The list of mounts. `count` includes those that the limit left out."""

    count: int
    mounts: list[MountBody]
