"""Raft's timeouts, in seconds, and its flow-control limits."""

from __future__ import annotations

from typing import Final

BEAT_S: Final = 0.06
"""The leader's heartbeat interval."""
SILENCE_S: Final = 0.4
"""The minimum election timeout: after a message from the leader, a member votes for no other for this long. It spans
six heartbeats, because a busy machine can stall an event loop for 100 ms.
"""
SILENCE_MAX_S: Final = 0.7
"""The maximum election timeout. Each member picks a random one, so that elections rarely collide."""
GRACE_S: Final = 0.8
"""Added to the election timeout while the leader's connection is open. A process that exits closes it, and a stalled
one usually resumes; deposing it costs a restart on a machine that is already busy.
"""
LEASE_S: Final = SILENCE_S * 0.9
"""The leader lease, counted from a heartbeat that a majority has answered. It tolerates clock rates that differ by a
tenth; real ones differ by less than a thousandth.
"""
ALONE_S: Final = 1.0
"""The leader steps down if a majority has not answered for this long. Safety does not depend on it."""
HAND_OVER_S: Final = 1.0
"""How long a leadership transfer may take."""
STALL_S: Final = 0.1
"""A process that was stalled for this long could not receive messages, so it does not count the time as silence."""

APPEND_BYTES: Final = 1 << 20
"""The size of the entries in one message, unless a single entry is larger."""
AHEAD_MAX: Final = 64
"""The most unacknowledged append messages for one follower."""
