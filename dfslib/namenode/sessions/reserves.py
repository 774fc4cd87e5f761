"""The room that each mount may count on: it takes so many bytes from programs before datanodes have them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dfslib.namenode.sessions.session import Session

_RESERVE_MAX: Final = 4 << 30
"""So mounts are told nothing new while there is plenty of room."""
_AT_WORK_S: Final = 3.0
"""A mount that has asked nothing for so long is idle: what it wrote was sent within a second."""


def reserve(room: int | None, sessions: Iterable[Session], now_s: float) -> int | None:
    """Bytes for each; None where the room is not known. Mounts that are at work share half of the room: the other
    half is for those that begin now, and for HTTP. A power of two, so that it changes rarely."""
    if room is None:
        return None
    at_work = sum(one.connection is not None and now_s - one.heard_s < _AT_WORK_S for one in sessions)
    share = min(_RESERVE_MAX, room // (2 * max(1, at_work)))
    return (1 << share.bit_length()) >> 1
