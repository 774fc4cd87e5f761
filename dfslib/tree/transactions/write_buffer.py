"""Buffers the writes of one transaction, so that a transaction that raises leaves no trace."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from dfslib.tree.transactions.engine import KEY_MAX, UNCOUNTED, ReadTxn, Writes
from dfslib.tree.transactions.hash_chain import OWN_KEYS
from dfslib.tree.transactions.memtable import add_keys, scan_over

RESERVED_KEYS: Final = OWN_KEYS | {UNCOUNTED}


class WriteBuffer:
    """A `Txn` whose reads see a snapshot with the buffered writes on top."""

    def __init__(self, base: ReadTxn) -> None:
        self._base = base
        self._sorted: list[bytes] = []
        """The sorted keys that were written before the last scan."""
        self._writes: dict[bytes, bytes | None] = {}
        self._steps: list[dict[bytes, bytes | None]] = []

    @property
    def number(self) -> int:
        return self._base.number

    @property
    def writes(self) -> Writes:
        return self._writes

    @property
    def steps(self) -> Sequence[Writes]:
        """The transaction's writes, split into one mapping per operation (see `end_step`)."""
        return self._steps or [self._writes]

    def end_step(self) -> None:
        if not self._steps:
            self._steps.append(dict(self._writes))
        if self._steps[-1]:
            self._steps.append({})

    @property
    def initial(self) -> ReadTxn:
        return self._base

    def before(self, key: bytes) -> bytes | None:
        return self._base.get(key)

    def get(self, key: bytes) -> bytes | None:
        if key in self._writes:
            return self._writes[key]
        return self._base.get(key)

    def delete(self, key: bytes) -> None:
        self.put(key, None)

    def write_all(self, writes: Writes) -> None:
        are_short = max(map(len, writes), default=0) <= KEY_MAX
        if are_short and b"" not in writes and writes.keys().isdisjoint(RESERVED_KEYS) and not self._steps:
            self._writes.update(writes)
        else:
            for key, value in writes.items():
                self.put(key, value)

    def put(self, key: bytes, value: bytes | None) -> None:
        if not 0 < len(key) <= KEY_MAX:  # checked here, where only this transaction fails
            raise ValueError(f"a key must have 1 to {KEY_MAX} bytes, not {len(key)}")
        if key in RESERVED_KEYS:
            raise ValueError(f"key {key!r} is reserved for the engine")
        self._writes[key] = value
        if self._steps:
            self._steps[-1][key] = value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        new = list(islice(reversed(self._writes), len(self._writes) - len(self._sorted)))
        add_keys(self._sorted, new)
        return scan_over(self._base, self._writes, self._sorted, start, end)
