"""The messages by which a mount reserves part of a project's quota before it accepts writes (docs/coherence.md)."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from dfslib.model import InodeId
from dfslib.wire.leases import Inode

_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
UNLIMITED: Final = 1 << 62
"""The spare amount of a resource that has no limit."""


class Amount(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An amount of the two resources that a quota limits."""

    bytes: _Count = 0
    files: _Count = 0


class ClaimQuota(msgspec.Struct, frozen=True, array_like=True, tag=60):
    """Mount to namenode: replace the mount's grant in a project. Returns `QuotaGrant`, or fails with QuotaExceeded.

    - `unused`: what is left of the previous spare amount. The mount gives it up, even if the request fails.
    - `unflushed`: an upper bound on what its acknowledged and uncommitted changes add to the project.
    - `need_bytes`: what a waiting write adds.
    - `inode`: an inode of the project that the mount may use. If it is 0, the mount wants nothing more.
    """

    project: Inode
    unused: Amount
    unflushed: Amount
    need_bytes: _Count = 0
    inode: Inode = InodeId(0)


class QuotaGrant(msgspec.Struct, frozen=True, array_like=True, tag=30):
    """Namenode to mount: the needed bytes are reserved, and the mount may add `spare` without another request."""

    spare: Amount


class QuotasChanged(msgspec.Struct, frozen=True, array_like=True, tag=30):
    """Namenode to mount: a quota or the project of some inodes has changed. Spare amounts must be claimed again."""
