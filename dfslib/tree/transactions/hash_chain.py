"""Computes the metadata's hash chain and digest, and the two records in which each commit stores them.

The digest is the sum of the hashes of all keys with their values, except these two records. Each commit updates it by
its changes, so a single scan shows whether a store holds what was committed.

Old releases commit without updating these records. Their commit number then differs from the store's, and the hash
chain is restarted.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from itertools import islice, repeat
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from dfslib.errors import InputOutput
from dfslib.runtime.logs import event
from dfslib.tree.transactions.engine import KEY_MAX, ReadTxn, Writes
from dfslib.tree.transactions.history import UNKNOWN_TIMELINE, History, Lineage, Timeline
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.metadata")

LINEAGE: Final = b"sklineage"
RUNS: Final = b"skruns"
OWN_KEYS: Final = frozenset({LINEAGE, RUNS})
"""Only the engine writes these keys. They are not part of the digest."""

RUN_BYTES: Final = 8
HASH_BYTES: Final = 16
RUNS_MAX: Final = 1000
"""The number of timelines that a store remembers. The list has 30 KB and is written once per start."""
_DIGESTS: Final = 1 << 8 * HASH_BYTES
_NUMBER_BYTES: Final = 8
_HASHED_AT_ONCE: Final = 100
"""Records hashed in one batch. It is small because a value may have megabytes."""
_ORDER: Final[Literal["little"]] = "little"


class Step(msgspec.Struct, frozen=True):
    """The history after a commit, and the records that store it."""

    history: History
    records: dict[bytes, bytes]


class _Change(msgspec.Struct, frozen=True):
    """A commit's input to the hash chain, and its change to the digest."""

    chained: bytes
    added: int


_encode = msgspec.msgpack.Encoder().encode
_decode_lineage = msgspec.msgpack.Decoder(Lineage).decode
_decode_runs = msgspec.msgpack.Decoder(tuple[Timeline, ...]).decode


def decode_lineage(data: bytes) -> Lineage:
    """Decode the value of the LINEAGE key. Raises InputOutput."""
    try:
        return _decode_lineage(data)
    except UNDECODABLE as error:
        raise InputOutput(f"the metadata's hash chain cannot be read: {error}") from None


def lineage_of(txn: ReadTxn) -> Lineage | None:
    """Return the last commit of a snapshot, or None if a release without hash chains made it. Raises InputOutput."""
    data = txn.get(LINEAGE)
    found = None if data is None else decode_lineage(data)
    return found if found is not None and found.number == txn.number else None


def timelines_of(txn: ReadTxn) -> tuple[Timeline, ...]:
    """Return the timelines of a snapshot. Raises InputOutput."""
    data = txn.get(RUNS)
    return () if data is None else decode_timelines(data)


def decode_timelines(data: bytes) -> tuple[Timeline, ...]:
    """Decode the value of the RUNS key. Raises InputOutput."""
    try:
        return _decode_runs(data)
    except UNDECODABLE as error:
        raise InputOutput(f"the metadata's timelines cannot be read: {error}") from None


class Digest:
    """An order-independent sum of the hashes of keys with their values. It ignores OWN_KEYS."""

    def __init__(self, value: bytes = bytes(HASH_BYTES)) -> None:
        self._total = _number_of(value)

    def change(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Update the digest for a key whose value changes from `old` to `new`. None means that the key is absent."""
        if old is not None:
            self._total -= _sum_of(_hashes([(key, old)]))
        if new is not None:
            self._total += _sum_of(_hashes([(key, new)]))

    def add_records(self, records: Iterable[tuple[bytes, bytes]]) -> None:
        """Add keys that are not in the digest yet."""
        rest = iter(records)
        while some := list(islice(rest, _HASHED_AT_ONCE)):
            self._total += _sum_of(_hashes(some))

    def add(self, other: bytes) -> None:
        """Merge in `other`, the digest of a disjoint set of keys."""
        self._total += _number_of(other)

    @property
    def value(self) -> bytes:
        return _digest_of(self._total)


def scan_digest(txn: ReadTxn) -> bytes:
    """Compute the digest of a whole store, at about two seconds per million keys.

    It equals the digest of the last commit unless the store is damaged.
    """
    digest = Digest()
    digest.add_records(txn.scan(b"", b"\xff" * KEY_MAX))
    return digest.value


def _new_hasher(key_bytes: int) -> blake2b:
    return blake2b(b"%d:" % key_bytes, digest_size=HASH_BYTES)


_HASHERS: Final = list(map(_new_hasher, range(KEY_MAX + 1)))
"""Hashers by key length, to be copied: creating one takes as long as hashing a record."""


def _hashes(records: Iterable[tuple[bytes, bytes | None]]) -> list[bytes]:
    """Hash each key with its value, except OWN_KEYS. None counts as an empty value.

    It takes many records because a Python call for each would cost as much as BLAKE2.
    """
    digests = []
    for key, value in records:
        if key not in OWN_KEYS:
            try:
                hasher = _HASHERS[len(key)].copy()
            except IndexError:  # in a damaged store
                hasher = _new_hasher(len(key))
            hasher.update(key + value if value else key)
            digests.append(hasher.digest())
    return digests


def _sum_of(digests: Sequence[bytes]) -> int:
    """Add up hashes without running Python code for each."""
    return sum(map(int.from_bytes, digests, repeat(_ORDER)))


def _number_of(digest: bytes) -> int:
    return int.from_bytes(digest, _ORDER)


def _digest_of(total: int) -> bytes:
    return (total % _DIGESTS).to_bytes(HASH_BYTES, _ORDER)


class Recorder:
    """Tracks the history of an open store. Only the commit thread calls it; any thread may read `history`."""

    def __init__(self, history: History, run: bytes, wall_ns: Callable[[], int], record: bytes | None = None) -> None:
        """Continue `history` in the new timeline `run`. `record` is the stored value of the LINEAGE key."""
        self.history = history
        self._run = run
        self._wall_ns = wall_ns
        self._record = record
        self._off_by = b""
        self.doubts = 0
        """How often `repeat` has found that either this store or the leader's is damaged."""

    @classmethod
    def load(
        cls,
        txn: ReadTxn,
        run: bytes,
        wall_ns: Callable[[], int],
    ) -> Recorder:
        """Read a store's history, and prepare a new timeline with the unique ID `run`.

        If the records are missing or out of date, this scans the whole store. Raises InputOutput if they are
        unreadable.
        """
        head = lineage_of(txn)
        runs = timelines_of(txn)
        data = txn.get(LINEAGE)
        if head is None:
            head, runs = _restarted_history(txn, None if data is None else decode_lineage(data), runs)
        return cls(History(head, runs), run, wall_ns, data)

    @property
    def run(self) -> bytes:
        """The ID of the new timeline."""
        return self._run

    def has_head(self, txn: ReadTxn) -> bool:
        """Return whether a snapshot ends with the last commit known here.

        Comparing numbers would not do, because LMDB takes its transaction ID from the lock file.
        """
        return txn.get(LINEAGE) == self._record

    def step(self, number: int, written: Writes, before: Writes) -> Step:
        """Compute the hash chain and digest after a commit. `before` has the previous values of the written keys.

        The caller writes the returned records with the commit, and calls `adopted` once that is durable.
        """
        return self._step(number, _hashed(written, before))

    def step_by_sum(self, number: int, digest: bytes) -> Step:
        """Compute the hash chain and digest after a commit that only adds keys, from their known `digest`.

        Unlike with `step`, `repeat` cannot reproduce the resulting hash chain.
        """
        return self._step(number, _Change(b"=" + digest, _number_of(digest)))

    def _step(self, number: int, change: _Change) -> Step:
        after = _after(self.history, self._run, number, change, self._wall_ns())
        records: dict[bytes, bytes] = {}
        if after.runs is not self.history.runs:
            records[RUNS] = _encode(after.runs)
        records[LINEAGE] = _encode(after.head)
        return Step(after, records)

    def repeat(self, number: int, writes: Writes, before: Writes) -> Step:
        """Verify a replicated commit against this store's history, and compute the history after it.

        `writes` includes the commit's history records. Raises InputOutput if it belongs to another history or its
        writes were altered.
        """
        records = {key: value for key in (RUNS, LINEAGE) if (value := writes.get(key)) is not None}
        if LINEAGE not in records:
            raise InputOutput(f"commit {number} has no hash chain record")
        theirs = decode_lineage(records[LINEAGE])
        written = {key: value for key, value in writes.items() if key not in OWN_KEYS}
        after = _after(self.history, theirs.run, number, _hashed(written, before), theirs.time_ns)
        runs = decode_timelines(records[RUNS]) if RUNS in records else self.history.runs
        if (replace(after.head, digest=theirs.digest), after.runs) != (theirs, runs):
            raise InputOutput(
                f"commit {number} does not follow commit {self.history.head.number} of this store: "
                "their histories have diverged, or one of them is damaged"
            )
        if theirs.digest != after.head.digest:
            self._doubt(after.head, theirs)
            records[LINEAGE] = _encode(after.head)
        return Step(after, records)

    def _doubt(self, ours: Lineage, theirs: Lineage) -> None:
        """Log and count a digest mismatch with the leader, which means that one of the two stores is damaged.

        This store continues with its own digest, so that a later scan shows whether it is the damaged one. Otherwise a
        leader's bad disk would stop all followers for good. The leader's later digests differ by the same amount, which
        is reported only once.
        """
        off_by = _digest_of(_number_of(theirs.digest) - _number_of(ours.digest))
        if off_by != self._off_by:
            log.critical(event("this store or its leader's is damaged", commit=ours.number, action="checking this one"))
            self._off_by = off_by
            self.doubts += 1

    def adopted(self, step: Step) -> None:
        """Advance the history to a commit that is now durable."""
        self.history = step.history
        self._record = step.records[LINEAGE]


def _hashed(written: Writes, before: Writes) -> _Change:
    added = _hashes(written.items())
    if None in written.values():
        both = list(zip(written.values(), added, strict=True))
        chained = b"".join([(b"-" if new is None else b"+") + digest for new, digest in both])
        added = [digest for new, digest in both if new is not None]
    else:  # the same, without running Python code for each key
        chained = b"+".join([b"", *added])
    replaced = [(key, old) for key in written if (old := before[key]) is not None]
    return _Change(chained, _sum_of(added) - _sum_of(_hashes(replaced)))


def _after(history: History, run: bytes, number: int, change: _Change, time_ns: int) -> History:
    """Return the history after a commit. `runs` stays the same object unless the commit begins a timeline."""
    head, runs = history
    if not runs or runs[-1].id != run:
        runs = (*runs, Timeline(run, number, head.chain))[-RUNS_MAX:]
    link = head.chain + number.to_bytes(_NUMBER_BYTES, "big") + change.chained
    chain = blake2b(link, digest_size=HASH_BYTES).digest()
    return History(Lineage(run, number, chain, _digest_of(_number_of(head.digest) + change.added), time_ns), runs)


def _restarted_history(
    txn: ReadTxn, last: Lineage | None, runs: tuple[Timeline, ...]
) -> tuple[Lineage, tuple[Timeline, ...]]:
    """Return a history for a store that was written without records since `last`, or never had any.

    The unrecorded commits are assigned to an unknown timeline.
    """
    number = txn.number
    if number == 0:
        return Lineage(UNKNOWN_TIMELINE, 0, bytes(HASH_BYTES), bytes(HASH_BYTES), 0), ()
    recorded = last.number if last is not None else 0
    log.warning(
        event("restarting the metadata's hash chain", commits=number, recorded=recorded, action="reading all keys")
    )
    digest = scan_digest(txn)
    if last is None or recorded > number:  # LMDB's compacting copy restarts the numbers
        runs = (Timeline(UNKNOWN_TIMELINE, 1, b""),)
    else:
        runs = (*runs, Timeline(UNKNOWN_TIMELINE, recorded + 1, last.chain))
    chain = blake2b(digest, digest_size=HASH_BYTES).digest()
    return Lineage(UNKNOWN_TIMELINE, number, chain, digest, 0), runs
