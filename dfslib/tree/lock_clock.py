"""The clock by which retention locks end. It counts the time for which the metadata has been served.

A namenode that starts cannot distinguish a long outage from a wall clock that has jumped ahead. So the wall clock ends
no lock. Instead the leader adds intervals of its monotonic clock to a stored reading, and a lock ends at a reading.
Time that nobody has stored, as in an outage or a failover, is not counted: a lock can end late, but never early.

The first tick after a lock begins may add time from before that. So a tick adds at most a limit, and each lock is
longer by that limit. The clock stands still while no lock is in force, so that an idle cluster commits nothing.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.runtime.clocks import Clock
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn


class _Pace(NamedTuple):
    every_s: float
    limit_ns: int


_SLOW: Final = _Pace(60.0, 90 * 10**9)
_FAST: Final = _Pace(0.5, 2 * 10**9)
_SHORT_NS: Final = 600 * 10**9
"""While a lock of up to this length is in force, the clock ticks fast. People try locks out with a few seconds."""
CHECK_EVERY_S: Final = _FAST.every_s


class Reading(msgspec.Struct, frozen=True, array_like=True):
    """The stored state. The last lock ends at the reading `until_ns`, and the last short one at `fast_until_ns`.

    `wall_ns` is the wall clock time of the reading `now_ns`. The last lock that nobody can lift ends at
    `strict_until_ns`. A lock may also have a date, before which it does not end. The latest is `date_us`.
    """

    now_ns: int = 0
    until_ns: int = 0
    fast_until_ns: int = 0
    wall_ns: int = 0
    strict_until_ns: int = 0
    date_us: int = 0

    @property
    def is_running(self) -> bool:
        """Whether any lock is in force."""
        return self.holds(self.until_ns, self.date_us)

    @property
    def binds_admins(self) -> bool:
        """Whether a lock is in force that nobody can lift: that of a snapshot, or a retention in compliance mode."""
        return self.now_ns < self.strict_until_ns

    def holds(self, end_ns: int, date_us: int = 0) -> bool:
        """Return whether a lock with this end, and this date if it has one, is in force. 0 stands for no lock."""
        return self.now_ns < end_ns or self.wall_ns < date_us * 1000

    def date_ns(self, end_ns: int) -> int:
        """Return the wall clock time at which a lock will end if there is no outage."""
        return self.wall_ns + end_ns - self.now_ns


_decode: Final = msgspec.msgpack.Decoder(Reading).decode


def read(txn: ReadTxn) -> Reading:
    data = txn.get(keys.LOCK_CLOCK)
    return Reading() if data is None else _decode(data)


def begin(txn: Txn, length_ns: int, wall_ns: int, *, date_us: int = 0, is_strict: bool = True) -> int:
    """Begin a lock that lasts at least `length_ns`, and return its end, for the caller to store."""
    reading = read(txn)
    is_short = length_ns <= _SHORT_NS
    end_ns = reading.now_ns + (_FAST if is_short else _SLOW).limit_ns + length_ns
    reading = Reading(
        reading.now_ns,
        max(reading.until_ns, end_ns),
        max(reading.fast_until_ns, end_ns if is_short else 0),
        reading.wall_ns if reading.is_running else wall_ns,
        max(reading.strict_until_ns, end_ns if is_strict else 0),
        max(reading.date_us, date_us),
    )
    txn.put(keys.LOCK_CLOCK, records.encode(reading))
    return end_ns


def _pace(reading: Reading) -> _Pace:
    return _FAST if reading.holds(reading.fast_until_ns) else _SLOW


class _Tick(NamedTuple):
    """A reading that this process has committed, and the monotonic time in that transaction."""

    now_ns: int
    at_s: float


class Ticker:
    """Advances the clock. The leader calls `run_once` every CHECK_EVERY_S."""

    def __init__(self, engine: MetadataEngine, clock: Clock) -> None:
        self._engine = engine
        self._wall_ns, self._monotonic_s = clock
        self._last: _Tick | None = None

    async def run_once(self) -> None:
        reading = self._engine.read(read)
        if not reading.is_running:
            self._last = None
        elif self._last is None or self._monotonic_s() - self._last.at_s >= _pace(reading).every_s:
            self._last = await self._engine.transact(self._tick)

    def _tick(self, txn: Txn) -> _Tick:
        reading, now_s, passed_ns = read(txn), self._monotonic_s(), 0
        if self._last is not None and self._last.now_ns == reading.now_ns:  # or another tick has counted this time
            passed_ns = min(int((now_s - self._last.at_s) * 1e9), _pace(reading).limit_ns)
        reading = replace(reading, now_ns=reading.now_ns + passed_ns, wall_ns=self._wall_ns())
        txn.put(keys.LOCK_CLOCK, records.encode(reading))
        return _Tick(reading.now_ns, now_s)
