"""How long members wait for one another, in seconds, and how much they send ahead."""

from __future__ import annotations

from typing import Final

BEAT_S: Final = 0.06
"""Between two signs of life of who leads."""
SILENCE_S: Final = 0.4
"""Who has heard of a leader has no other one for so long: six beats, since a busy machine has an event loop wait for
100 ms at times, and that is no reason for another leader."""
SILENCE_MAX_S: Final = 0.7
"""Each member waits for a time between these two before it wants to lead: so one is the first."""
GRACE_S: Final = 0.8
"""It waits so much longer while the leader's connection is open. A process that ends closes it, and one that stands
still mostly goes on; to depose it costs a start of that process, on a machine that is busy already."""
LEASE_S: Final = SILENCE_S * 0.9
"""Who leads is sure of it for so long after a sign of life that most have answered. The clocks of two machines may
differ by a tenth in how fast they go; those that anybody uses differ by less than a thousandth."""
ALONE_S: Final = 1.0
"""Who leads gives up where most have not answered for so long. Nothing depends on it but that another one can lead."""
HAND_OVER_S: Final = 1.0
"""For another member to catch up and to be elected."""
STALL_S: Final = 0.1
"""A process that has not run for so long cannot have heard anybody, and draws no conclusions from that."""

APPEND_BYTES: Final = 1 << 20
"""Of entries in one message, unless one alone has more."""
AHEAD_MAX: Final = 64
"""Messages with entries that a member has not answered yet."""
