"""The leader's view of one follower's log, with flow control."""

from __future__ import annotations

import math
from collections import deque
from enum import Enum

from dfslib.namenode.replication.raft.timing import AHEAD_MAX, SILENCE_S


class Mode(Enum):
    PROBE = "probe"
    """One message at a time, until the point where the logs diverge is known."""
    STREAM = "stream"
    """Entries are sent without waiting for earlier replies."""
    SNAPSHOT = "snapshot"
    """The follower needs entries that the leader has trimmed."""


class Progress:
    def __init__(self, following: int, now_s: float) -> None:
        """Start probing a follower's log. `following` is the index of the first entry to try."""
        self.match = 0
        """The follower durably has the leader's entries up to this index."""
        self.next = following
        self.mode = Mode.PROBE
        self.asked_s = -math.inf
        """When the outstanding probe was sent."""
        self.ahead: deque[int] = deque()
        """The last index of each unacknowledged message."""
        self.last_contact_s = now_s
        """When the follower last sent anything."""
        self.beat_s = -math.inf
        """When the newest heartbeat that it has answered was sent."""

    @property
    def may_send(self) -> bool:
        if self.mode is Mode.PROBE:
            return self.asked_s == -math.inf
        return self.mode is Mode.STREAM and len(self.ahead) < AHEAD_MAX

    def index(self, now_s: float) -> int | None:
        """Return the follower's last known index, for operators.

        None if it is silent and has acknowledged nothing to this leader: it may have every entry. A follower that
        answers but has acknowledged nothing is being filled, and reports 0.
        """
        return self.match if self.match or self.beat_s > now_s - SILENCE_S else None

    def sent(self, last: int, now_s: float) -> None:
        """Record that entries up to `last` were sent."""
        if self.mode is Mode.STREAM:
            self.ahead.append(last)
            self.next = last + 1
        else:
            self.asked_s = now_s

    def appended(self, index: int) -> bool:
        """Record an acknowledgement. Return whether `match` has advanced."""
        is_new = index > self.match
        self.match = max(self.match, index)
        self.next = max(self.next, index + 1)
        while self.ahead and self.ahead[0] <= index:
            self.ahead.popleft()
        if self.mode is not Mode.STREAM:
            self.mode = Mode.STREAM
            self.next = self.match + 1
            self.ahead.clear()
        return is_new

    def refused(self, index: int, following: int) -> None:
        """Record that the entry at `index` did not match. `following` is the next one to try."""
        if self.mode is Mode.STREAM:
            if index > self.match:
                self.probe(self.match + 1)
                self.next = max(self.next, min(following, index))
        elif self.mode is Mode.PROBE and index == self.next - 1:
            if index <= self.match:  # it has lost entries that it had confirmed
                self.match = 0
            self.probe(max(min(following, index), self.match + 1))

    def probe(self, following: int) -> None:
        self.mode = Mode.PROBE
        self.next = following
        self.asked_s = -math.inf
        self.ahead.clear()
