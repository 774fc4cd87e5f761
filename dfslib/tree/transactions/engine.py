"""The interface between the namespace and the key-value store that holds it.

A transaction is a function of a `Txn` with no other side effects: an engine may run it again or together with others,
and commits all of its writes or none. Keys have 1 to KEY_MAX bytes and are ordered bytewise. Values are any bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Final, NamedTuple, Protocol, TypeVar

from dfslib.errors import Unavailable
from dfslib.tree.transactions.history import History

T = TypeVar("T")

KEY_MAX: Final = 511
"""LMDB's limit on the length of a key, in bytes."""
CHECKSUMS: Final = b"#checksums"
"""If this key exists, with an empty value, the store keeps a checksum with each value (store/lmdb_txn.py). It sorts
before all other keys, so a store that is filled from a checkpoint has checksums from the start.
"""
FORMAT: Final = b"skcluster"
"""The only key whose value has no checksum appended, because every release must be able to read the format from it."""
UNCOUNTED: Final = b"\xff" * KEY_MAX
"""Reserved for the engine: the commit number minus LMDB's transaction ID (store/lmdb_txn.py). Scans end before it, so
it is in no digest and no checkpoint.
"""

Writes = Mapping[bytes, bytes | None]
"""New values by key. None means that the key is deleted."""
Watch = Callable[[Sequence[tuple[object, Writes]]], None]
"""A listener that receives the author (`by`) and the writes of each transaction of a commit, in order."""


class Undecided(Unavailable):
    """The transaction may or may not have been committed. That is decided when the store is next opened."""


class DamagedMetadata(Exception):
    """A transaction has read corrupt data from the metadata store.

    The engine reports Unavailable to the caller, because the store is then checked and, if necessary, restored.
    """


class StoreSize(NamedTuple):
    """The pages of a store's file: those that hold records, and those that it can reuse."""

    used_bytes: int
    free_bytes: int


class ReadTxn(Protocol):
    """A consistent snapshot. It is valid only inside the function that receives it."""

    @property
    def number(self) -> int:
        """The number of the last commit in this snapshot. In a `Txn`, the number of the commit being made."""
        ...

    def get(self, key: bytes, /) -> bytes | None: ...

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys in [start, end) with their values, in order, as they are when the scan begins."""
        ...


class Txn(ReadTxn, Protocol):
    """A read-write transaction: a snapshot that also sees its own writes."""

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key's value. Raises ValueError if the key is empty, too long or reserved for the engine."""
        ...

    def delete(self, key: bytes) -> None:
        """Delete a key if it exists. Raises as `put`."""
        ...

    def write_all(self, writes: Writes) -> None:
        """Apply many puts and deletes in order, faster than one by one. Raises as `put`."""
        ...

    @property
    def writes(self) -> Writes:
        """The writes of this transaction so far."""
        ...

    def before(self, key: bytes, /) -> bytes | None:
        """Return the value that the key had when the transaction began."""
        ...

    @property
    def initial(self) -> ReadTxn:
        """The whole state in which the transaction began."""
        ...

    def show_snapshots(self, view: ReadTxn, prefixes: frozenset[bytes]) -> None:
        """Read unwritten keys from `view`, which adds snapshots to `initial`, until this is called again.

        Writing a key that starts with one of the two-byte `prefixes` then raises ReadOnly.
        """
        ...

    def end_step(self) -> None:
        """End one operation within this transaction, so that the event feed can tell the order of its renames."""
        ...


class Short(partial[T]):
    """A transaction that usually reads few keys, so the engine may run it on the event loop.

    It is built like a `partial`. If it reads many, the engine interrupts it with a BaseException and runs it again
    in a thread.
    """


@dataclass(frozen=True)
class Summed:
    """A transaction that puts keys whose digest (`hash_chain.Digest`) is already known, for a restore.

    If the keys are sorted and new, an engine may trust `digest` and skip the hashing. It then calls no listener, so
    this is only for a store that is not being served.

    Each of `parts` returns some records, and may be called repeatedly. Only one part exists at a time, because all of
    them together would overwhelm the CPU cache and the garbage collector.
    """

    parts: Sequence[Callable[[], Sequence[tuple[bytes, bytes]]]]
    digest: bytes

    def writes(self) -> dict[bytes, bytes]:
        return dict(chain.from_iterable(part() for part in self.parts))

    def __call__(self, txn: Txn) -> None:
        txn.write_all(self.writes())


class MetadataReader(Protocol):
    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        """Return `fn`'s result on the last committed state. Any thread may call it; keep long reads off the event loop.

        Raises what `fn` raises, and Unavailable if the store is closed or damaged.
        """
        ...


class MetadataEngine(MetadataReader, Protocol):
    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        """Like `read`, for a thread that scans much of the store. It does not make the store's file grow."""
        ...

    async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
        """Run `fn` and return its result once its writes are durable. `by` is passed to listeners.

        Transactions are serializable, in the order of the calls on one event loop: a later one sees the writes of an
        earlier one, answered or not, unless that one never commits.

        If `fn` raises, the error is raised here and nothing is written. Raises NoSpace or InputOutput if the store
        fails, and Unavailable after `close`. After Undecided or a cancellation, the transaction may still commit.
        """
        ...

    async def adopt(self, number: int, writes: Writes) -> None:
        """Apply a commit recovered from the standby datanode, which the namenode lost in a power cut.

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
        """The history up to the last durable commit. It includes the current timeline after its first commit."""
        ...

    @property
    def positions(self) -> tuple[int, int]:
        """The numbers of the last commit in LMDB and of the last durable commit in the log."""
        ...

    @property
    def is_shared(self) -> bool:
        """Whether other namenodes apply the same commits."""
        ...

    @property
    def run(self) -> bytes:
        """The ID of the timeline that began when the store was opened."""
        ...

    def close(self) -> None:
        """Finish queued transactions and running reads, and release the store.

        Raises InputOutput if the last writes fail; the store is released even then.
        """
        ...


def prefix_end(prefix: bytes) -> bytes:
    """Return the smallest key after all keys that start with `prefix`, which must not consist of 0xff only."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1])
