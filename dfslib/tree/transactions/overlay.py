"""Shows writes on top of a snapshot. A transaction, the commit that it joins and the memtable are each such a layer."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from dfslib.tree.transactions.engine import ReadTxn, Writes

Get = Callable[[bytes], bytes | None]

_FEW_KEYS: Final = 100
"""Up to this many new keys are inserted one by one; for more, the list is sorted again."""


class Layer(dict[bytes, bytes | None]):
    """A dictionary in which `layer[key]` returns `layer.__missing__(key)` for a key that it lacks.

    That is a slot and not a method, so a lookup passes through any number of layers without running Python code.
    """

    __slots__ = ("__missing__",)
    __missing__: Get


class Overlay:
    """A `ReadTxn` that shows `writes` on top of another. Keys may be added to `writes` or changed, but not removed.

    It is for one thread at a time.
    """

    def __init__(self, below: ReadTxn, number: int, writes: Writes | None = None) -> None:
        self._below = below
        self.number = number
        self.writes: Final = Layer(writes or ())
        self.writes.__missing__ = below.get
        self.get: Get = self.writes.__getitem__
        self._sorted: list[bytes] = []
        """The keys that were written before the last scan."""

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan the snapshot with the writes on top. Later writes do not affect the scan."""
        keys, writes = self._sorted, self.writes
        if len(writes) - len(keys) > _FEW_KEYS:
            keys += list(islice(reversed(writes), len(writes) - len(keys)))
            keys.sort()
        else:
            for key in islice(reversed(writes), len(writes) - len(keys)):
                insort(keys, key)
        below = self._below.scan(start, end)
        ours = keys[bisect_left(keys, start) : bisect_left(keys, end)]
        return _merged(below, zip(ours, list(map(writes.get, ours)), strict=True)) if ours else below


def _merged(
    below: Iterator[tuple[bytes, bytes]], writes: Iterator[tuple[bytes, bytes | None]]
) -> Iterator[tuple[bytes, bytes]]:
    """Apply sorted writes to sorted records."""
    record = next(below, None)
    for key, value in writes:
        while record is not None and record[0] <= key:
            if record[0] != key:
                yield record
            record = next(below, None)
        if value is not None:
            yield key, value
    if record is not None:
        yield record
        yield from below
