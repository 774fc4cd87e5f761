"""JSON bodies about who has the tree mounted."""

from __future__ import annotations

import msgspec


class MountBody(msgspec.Struct, frozen=True):
    """A mount that has a session, or was evicted within the last day. `locks`: how many its programs hold.
    `directories`: its exclusive leases; `recalls`: how many others had it return; `fences`: how many were taken from it
    by eviction. `untold`: its unflushed changes, as it last reported; `lost`: files with conflicts or errors of such
    changes that no program has been notified of. `blocking_s`: how long others have been waiting for it, if that is
    unusually long. `evicted`: why it was last evicted, or ""."""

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
    """`count`: of all, also where only some are told."""

    count: int
    mounts: list[MountBody]
