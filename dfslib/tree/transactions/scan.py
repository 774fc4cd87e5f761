"""A resumable scan over ranges of keys, for background work that must not block the event loop or other writers.

    while not scan.is_finished:
        engine.read(lambda txn: [examine(key) for key, _ in scan.step(txn)])
        await asyncio.sleep(scan.rest_s())

Each step has its own snapshot. So a scan sees every key that exists throughout, but no single state of the store.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, NamedTuple

from dfslib.tree.transactions.engine import ReadTxn, prefix_end

_PAUSE_SHARE: Final = 10
"""The pause before a scan is repeated, as a multiple of the time that its steps took."""


class StepLimits(NamedTuple):
    """A step ends after `keys` keys or `time_s` seconds. The pause after it is `rest` times as long as it took."""

    keys: int = 2000
    time_s: float = 0.003
    rest: float = 2.0


SHORT_STEPS: Final = StepLimits()


class Scan:
    """Reads the keys that have one of `prefixes` and sort after `after`, one prefix after the other.

    With `in_turns`, each step takes the next prefix, so that a large range does not delay what a small one would show.
    """

    def __init__(
        self,
        prefixes: Iterable[bytes],
        monotonic: Callable[[], float],
        limits: StepLimits = SHORT_STEPS,
        *,
        after: bytes = b"",
        in_turns: bool = False,
    ) -> None:
        self._ranges = deque((prefix, max(prefix, after + b"\0")) for prefix in prefixes)
        """The prefix and the next key of each range that is left."""
        self._monotonic = monotonic
        self._limits = limits
        self._in_turns = in_turns
        self._step_began_s = self._spent_s = 0.0
        self.last_key = after
        """A scan of sorted prefixes can be stored as this key, and resumed by passing it as `after`."""

    @property
    def is_finished(self) -> bool:
        return not self._ranges

    def step(self, txn: ReadTxn) -> Iterator[tuple[bytes, bytes]]:
        """Yield the next keys and their values, up to the limits. The caller's work on them counts towards the time.

        The caller may stop earlier. The next step continues after the last key yielded.
        """
        ranges, keys_left = self._ranges, self._limits.keys
        self._step_began_s = self._monotonic()
        until_s = self._step_began_s + self._limits.time_s
        while ranges:
            prefix, start = ranges[0]
            for key, value in txn.scan(start, prefix_end(prefix)):
                self.last_key = bytes(key)
                ranges[0] = prefix, self.last_key + b"\0"
                yield self.last_key, value
                keys_left -= 1
                if not keys_left or self._monotonic() >= until_s:
                    ranges.rotate(-1 if self._in_turns else 0)
                    return
            ranges.popleft()

    def exclude(self, prefixes: Collection[bytes]) -> None:
        """Skip what is left of these ranges. Call this between steps."""
        self._ranges = deque(one for one in self._ranges if one[0] not in prefixes)

    def rest_s(self) -> float:
        """End a step, including the caller's work since it began, and return how long to pause before the next."""
        took_s = self._monotonic() - self._step_began_s
        self._spent_s += took_s
        return self._limits.rest * took_s

    @property
    def pause_s(self) -> float:
        """How long to pause before repeating the scan, so that scanning takes a small share of the time."""
        return _PAUSE_SHARE * self._spent_s
