"""The port between the namespace and whatever keeps its keys.

A transaction is a plain function of a `Txn` without other side effects: an engine may run it again, may
run it together with others, and commits all or nothing of it. Keys are 1 to KEY_MAX bytes (LMDB's bound),
values any bytes; order is that of the bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final, Generic, Protocol, TypeVar

from dfslib.errors import Unavailable
from dfslib.namenode.metadata.history import History

T = TypeVar("T")

KEY_MAX: Final = 511
"""Bytes in a key: LMDB's bound."""
CHECKSUMS: Final = b"#checksums"
"""Who puts this key, with an empty value, has the store keep a checksum with each value (lmdb_txn.py). It comes before
all others, so that a store which is filled from a copy has them from its first key on."""
FORMAT: Final = b"skcluster"
"""The key whose value has no checksum behind it: each build reads in it whether it knows the store's format."""
UNCOUNTED: Final = b"\xff" * KEY_MAX
"""The engine's: how many more commits there were than LMDB has counted (lmdb_txn.py). No scan reaches it, so that it is
in no sum and in no copy."""

Writes = Mapping[bytes, bytes | None]
"""What a commit changed: new values by key, None for a key that was deleted."""
Watch = Callable[[Sequence[tuple[object, Writes]]], None]
"""Is told who made the transactions of a commit, and what each of them wrote, in their order."""


class Undecided(Unavailable):
    """A transaction may be committed or not: whoever opens the store next finds out."""


class DamagedMetadata(Exception):
    """What a transaction has read cannot have been written; says what. An engine gives Unavailable to those who asked:
    it is going to be mended, or found to be our own mistake."""


class ReadTxn(Protocol):
    """A consistent snapshot, valid inside the function it is given to."""

    @property
    def number(self) -> int:
        """Of the last commit that this snapshot contains. In a `Txn`: of the one that it is going to be."""
        ...

    def get(self, key: bytes) -> bytes | None: ...

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Keys in [start, end) and their values, in order, as they are when the scan begins."""
        ...


class Txn(ReadTxn, Protocol):
    """A snapshot that sees its own writes."""

    def put(self, key: bytes, value: bytes) -> None:
        """Raises ValueError for a key that is empty, too long or the engine's own (UNCOUNTED, lineage.OWN_KEYS)."""
        ...

    def delete(self, key: bytes) -> None:
        """Remove a key; one that is not there is fine. Raises as `put`."""
        ...

    def write_all(self, writes: Writes) -> None:
        """As `put` or `delete` of each, in their order: for thousands of keys. Raises as `put`."""
        ...

    @property
    def writes(self) -> Writes:
        """What was written up to now."""
        ...

    def before(self, key: bytes) -> bytes | None:
        """What the key had when the transaction began."""
        ...

    def end_step(self) -> None:
        """The follower of commits is told what was written up to here apart from what comes: of several changes of
        names, their sum does not tell the order."""
        ...


class Short(Generic[T]):
    """A transaction that usually reads few keys, so the engine may run it on the event loop.

    If it reads many, the engine interrupts it with a BaseException and runs it again in a thread.
    """

    __slots__ = ("_fn",)

    def __init__(self, fn: Callable[[Txn], T]) -> None:
        self._fn = fn

    def __call__(self, txn: Txn) -> T:
        return self._fn(txn)


@dataclass(frozen=True)
class Summed:
    """A transaction that puts keys, and knows what they add up to with their values (lineage.Digest). Where they are in
    order and all new, an engine may take its word for that and hash none. It tells no watch of them then: this is for a
    store that is being filled, and not served.

    Each of the `parts` gives some keys with their values, as often as it is called. They are made one part at a time,
    since all of them together are too many for the processor's cache and for Python's collector."""

    parts: Sequence[Callable[[], Sequence[tuple[bytes, bytes]]]]
    digest: bytes

    def writes(self) -> dict[bytes, bytes]:
        return dict(chain.from_iterable(part() for part in self.parts))

    def __call__(self, txn: Txn) -> None:
        txn.write_all(self.writes())


class MetadataReader(Protocol):
    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        """`fn`'s result on the last committed state. From any thread; a long one should not be the event
        loop's. Raises what `fn` raises, Unavailable after `close` and where the store is damaged."""
        ...


class MetadataEngine(MetadataReader, Protocol):
    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        """As `read`, for a thread that goes through much of the store: that does not grow for it meanwhile."""
        ...

    async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
        """`fn`'s result, once its writes are durable. Serializable, in the order in which one event loop asks: whoever
        asks after another's call, answered or not, sees what that one's did, or it is never done. `by` is for who
        watches.

        What `fn` raises is raised here and nothing of it is written. NoSpace or InputOutput where the
        store fails, Unavailable after `close`. After Undecided, and if the caller is cancelled, the transaction may
        still commit.
        """
        ...

    async def adopt(self, number: int, writes: Writes) -> None:
        """Make a commit that only the standby datanode has received before a power cut.

        Raises InputOutput or Unavailable unless it follows the last commit, and otherwise as `transact`.
        """
        ...

    def watch(self, listener: Watch) -> None:
        """Call `listener` with the transactions of every commit from now on, in order.

        It is called once the commit is durable and before anyone can read it, possibly in a reader's thread. It must be
        quick and must not use the engine. What it raises is logged, and the commit stands.
        """
        ...

    @property
    def history(self) -> History:
        """Up to the last durable commit; this run is in it from its first commit on."""
        ...

    @property
    def positions(self) -> tuple[int, int]:
        """The numbers of the last commit that the store has, and of the last one that is durable in a log before it."""
        ...

    @property
    def is_shared(self) -> bool:
        """Whether other namenodes repeat its commits."""
        ...

    @property
    def run(self) -> bytes:
        """What this opening of the store is called in its history."""
        ...

    def close(self) -> None:
        """Finish what was queued and the reads that run, then release the store, also where the disk does not take
        what was left to write: that raises InputOutput."""
        ...


def prefix_end(prefix: bytes) -> bytes:
    """The smallest key after all keys that start with `prefix` (which is not all 0xff)."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1])
