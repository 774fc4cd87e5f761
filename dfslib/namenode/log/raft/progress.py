"""What who leads knows of another member's log, and how much it sends ahead."""

from __future__ import annotations

import math
from collections import deque
from enum import Enum

from dfslib.namenode.log.raft.timing import AHEAD_MAX, SILENCE_S


class Mode(Enum):
    PROBE = "probe"
    """One message at a time, until it is known where the logs part."""
    STREAM = "stream"
    """The next entries go before the last ones are answered."""
    SNAPSHOT = "snapshot"
    """The log does not go back to what the member needs."""


class Progress:
    def __init__(self, following: int, now_s: float) -> None:
        """`following`: the entry to try first."""
        self.match = 0
        """Up to here it has the same entries, durably."""
        self.next = following
        self.mode = Mode.PROBE
        self.asked_s = -math.inf
        """When the probe was sent that is under way."""
        self.ahead: deque[int] = deque()
        """The last entries of the messages that are not answered."""
        self.heard_s = now_s
        """When it last said anything."""
        self.beat_s = -math.inf
        """When the latest beat was sent that it has answered."""

    @property
    def may_send(self) -> bool:
        if self.mode is Mode.PROBE:
            return self.asked_s == -math.inf
        return self.mode is Mode.STREAM and len(self.ahead) < AHEAD_MAX

    def index(self, now_s: float) -> int | None:
        """How far its log is known to go, for people. None where it has confirmed no entry to this leader, and does
        not answer: it may have all of them. One that answers and has confirmed none is being filled."""
        return self.match if self.match or self.beat_s > now_s - SILENCE_S else None

    def sent(self, last: int, now_s: float) -> None:
        """A message with entries up to there."""
        if self.mode is Mode.STREAM:
            self.ahead.append(last)
            self.next = last + 1
        else:
            self.asked_s = now_s

    def appended(self, index: int) -> bool:
        """Whether that is news."""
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
        """The entry at `index` did not fit; `following` is to be tried next."""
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
