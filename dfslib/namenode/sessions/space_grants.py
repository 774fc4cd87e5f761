"""Space grants: how many bytes each mount may accept from programs before they are on datanodes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dfslib.namenode.sessions.session import Session

_GRANT_MAX: Final = 4 << 30
"""With this cap the grant stays constant, and needs no messages, while there is plenty of free space."""
_ACTIVE_S: Final = 3.0
"""A mount without a request for this long is idle, because it sends written data within a second."""


def space_grant(free_bytes: int | None, sessions: Iterable[Session], now_s: float) -> int | None:
    """Return each mount's grant in bytes, or None if the free space is unknown.

    Active mounts share half of the free space. The other half is for mounts that become active, and for HTTP. The grant
    is a power of two, so that it rarely changes.
    """
    if free_bytes is None:
        return None
    active = sum(one.connection is not None and now_s - one.leases.renewed_s < _ACTIVE_S for one in sessions)
    share = min(_GRANT_MAX, free_bytes // (2 * max(1, active)))
    return (1 << share.bit_length()) >> 1
