"""The records of a store's history, and what all of its keys add up to: written with each commit, in its transaction.

The digest is the sum of a hash of every key with its value, but for the two keys of this module. It is kept by adding
and subtracting what a commit changes, so that one scan tells whether a store is what its commits made it.

A release that keeps no such records goes on without them. Then they end at another number than the store does, and are
begun anew.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from itertools import islice, repeat
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.errors import InputOutput
from dfslib.namenode.metadata.engine import KEY_MAX, ReadTxn, Writes
from dfslib.namenode.metadata.history import UNKNOWN_RUN, History, Lineage, Run
from dfslib.runtime.logs import event
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.metadata")

LINEAGE: Final = b"sklineage"
RUNS: Final = b"skruns"
OWN_KEYS: Final = frozenset({LINEAGE, RUNS})
"""The engine writes them, nobody else; they are no part of the digest."""

RUN_BYTES: Final = 8
HASH_BYTES: Final = 16
RUNS_MAX: Final = 1000
"""Starts that are remembered: 30 KB, written once a start."""
_DIGESTS: Final = 1 << 8 * HASH_BYTES
_NUMBER_BYTES: Final = 8
_HASHED_AT_ONCE: Final = 100
"""Records of a scan: few, since a value may have megabytes."""
_ORDER: Final[Literal["little"]] = "little"


class Step(NamedTuple):
    """What a commit makes of a history, and the records that say so."""

    history: History
    records: dict[bytes, bytes]


class _Change(NamedTuple):
    """Of a commit: what stands for its writes in the chain, and what they add to the digest."""

    chained: bytes
    added: int


_encode = msgspec.msgpack.Encoder().encode
_decode_lineage = msgspec.msgpack.Decoder(Lineage).decode
_decode_runs = msgspec.msgpack.Decoder(tuple[Run, ...]).decode


def decode_lineage(data: bytes) -> Lineage:
    """Of a LINEAGE key's value. Raises InputOutput."""
    try:
        return _decode_lineage(data)
    except UNDECODABLE as error:
        raise InputOutput(f"the metadata's lineage cannot be read: {error}") from None


def lineage_of(txn: ReadTxn) -> Lineage | None:
    """The last commit that a snapshot has; None where a release without these records made it. Raises InputOutput."""
    data = txn.get(LINEAGE)
    found = None if data is None else decode_lineage(data)
    return found if found is not None and found.number == txn.number else None


def runs_of(txn: ReadTxn) -> tuple[Run, ...]:
    """The runs that a snapshot has commits of. Raises InputOutput."""
    data = txn.get(RUNS)
    return () if data is None else decode_runs(data)


def decode_runs(data: bytes) -> tuple[Run, ...]:
    """Of a RUNS key's value. Raises InputOutput."""
    try:
        return _decode_runs(data)
    except UNDECODABLE as error:
        raise InputOutput(f"the metadata's runs cannot be read: {error}") from None


class Digest:
    """What keys with their values add up to, in whatever order they come and go."""

    def __init__(self, value: bytes = bytes(HASH_BYTES)) -> None:
        self._total = _number_of(value)

    def change(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """A key's value was `old` and is `new`; None where there is none. This module's own keys do not count."""
        if old is not None:
            self._total -= _sum_of(_hashes([(key, old)]))
        if new is not None:
            self._total += _sum_of(_hashes([(key, new)]))

    def add_records(self, records: Iterable[tuple[bytes, bytes]]) -> None:
        """As `change`, of keys that were not there: for scans."""
        rest = iter(records)
        while some := list(islice(rest, _HASHED_AT_ONCE)):
            self._total += _sum_of(_hashes(some))

    def add(self, other: bytes) -> None:
        """What other keys add up to."""
        self._total += _number_of(other)

    @property
    def value(self) -> bytes:
        return _digest_of(self._total)


def scan_digest(txn: ReadTxn) -> bytes:
    """What all keys of a store add up to: equal to `lineage_of(txn).digest` unless something has damaged it. Two
    seconds for a million keys."""
    digest = Digest()
    digest.add_records(txn.scan(b"", b"\xff" * KEY_MAX))
    return digest.value


def _new_hasher(key_bytes: int) -> blake2b:
    return blake2b(b"%d:" % key_bytes, digest_size=HASH_BYTES)


_HASHERS: Final = list(map(_new_hasher, range(KEY_MAX + 1)))
"""By a key's length. To be copied: to set one up takes as long as to hash a record."""


def _hashes(records: Iterable[tuple[bytes, bytes | None]]) -> list[bytes]:
    """Hashes each key with its value, but for this module's own; a missing value counts as an empty one. It takes many
    records, since calls of Python's for each one cost as much as BLAKE2 does."""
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
    """As of `_number_of` each, without a step of Python's for each."""
    return sum(map(int.from_bytes, digests, repeat(_ORDER)))


def _number_of(digest: bytes) -> int:
    return int.from_bytes(digest, _ORDER)


def _digest_of(total: int) -> bytes:
    return (total % _DIGESTS).to_bytes(HASH_BYTES, _ORDER)


class Recorder:
    """The history of one open store. For the thread that commits; `history` may be read from any."""

    def __init__(self, history: History, run: bytes, wall_ns: Callable[[], int], record: bytes | None = None) -> None:
        """`record` is what LINEAGE is in the store."""
        self.history = history
        self._run = run
        self._wall_ns = wall_ns
        self._record = record
        self._off_by = b""
        self.doubts = 0
        """How often `repeat` has found that either this store or the other engine's is damaged."""

    @classmethod
    def load(
        cls,
        txn: ReadTxn,
        run: bytes,
        wall_ns: Callable[[], int],
    ) -> Recorder:
        """A new run of the store, by an id that no other has. Reads all of it where its records do not end where it
        does. Raises InputOutput where they cannot be read."""
        head = lineage_of(txn)
        runs = runs_of(txn)
        data = txn.get(LINEAGE)
        if head is None:
            head, runs = _begun_anew(txn, None if data is None else decode_lineage(data), runs)
        return cls(History(head, runs), run, wall_ns, data)

    @property
    def run(self) -> bytes:
        """This run's id; it is in the history from its first commit on."""
        return self._run

    def has_head(self, txn: ReadTxn) -> bool:
        """Whether the last commit that a transaction sees is the last one that is known here. Its number does not tell:
        LMDB has that from its lock file."""
        return txn.get(LINEAGE) == self._record

    def step(self, number: int, written: Writes, before: Writes) -> Step:
        """What this commit makes of the history; `before` has the keys' values before it. The records are to be
        written in its transaction, and the history is `adopted` once that is durable."""
        return self._step(number, _hashed(written, before))

    def step_by_sum(self, number: int, digest: bytes) -> Step:
        """As `step`, of a commit whose keys are all new, and add up to this. Its chain is another one than `repeat`
        comes to."""
        return self._step(number, _Change(b"=" + digest, _number_of(digest)))

    def _step(self, number: int, change: _Change) -> Step:
        after = _after(self.history, self._run, number, change, self._wall_ns())
        records: dict[bytes, bytes] = {}
        if after.runs is not self.history.runs:
            records[RUNS] = _encode(after.runs)
        records[LINEAGE] = _encode(after.head)
        return Step(after, records)

    def repeat(self, number: int, writes: Writes, before: Writes) -> Step:
        """Like `step`, for a commit made elsewhere; `writes` includes its lineage records.

        Raises InputOutput if it belongs to another history or its writes have changed since.
        """
        records = {key: value for key in (RUNS, LINEAGE) if (value := writes.get(key)) is not None}
        if LINEAGE not in records:
            raise InputOutput(f"commit {number} does not tell what it goes on from")
        told = decode_lineage(records[LINEAGE])
        written = {key: value for key, value in writes.items() if key not in OWN_KEYS}
        after = _after(self.history, told.run, number, _hashed(written, before), told.time_ns)
        runs = decode_runs(records[RUNS]) if RUNS in records else self.history.runs
        if (replace(after.head, digest=told.digest), after.runs) != (told, runs):
            raise InputOutput(
                f"commit {number} does not go on from what is here: this is commit {self.history.head.number} of "
                "another past, or one of them has changed since it was written"
            )
        if told.digest != after.head.digest:
            self._doubt(after.head, told)
            records[LINEAGE] = _encode(after.head)
        return Step(after, records)

    def _doubt(self, ours: Lineage, theirs: Lineage) -> None:
        """The same writes have replaced other values there than here: one of the two stores is damaged. This one goes
        on with its own digest, so a scan of any later commit tells whether it is the one; else one leader's bad disk
        would end all who follow, for good. That leader's further digests are off by as much."""
        off_by = _digest_of(_number_of(theirs.digest) - _number_of(ours.digest))
        if off_by != self._off_by:
            log.critical(event("this store or its leader's is damaged", commit=ours.number, action="checking this one"))
            self._off_by = off_by
            self.doubts += 1

    def adopted(self, step: Step) -> None:
        """The commit is durable."""
        self.history = step.history
        self._record = step.records[LINEAGE]


def _hashed(written: Writes, before: Writes) -> _Change:
    added = _hashes(written.items())
    if None in written.values():
        both = list(zip(written.values(), added, strict=True))
        chained = b"".join([(b"-" if new is None else b"+") + digest for new, digest in both])
        added = [digest for new, digest in both if new is not None]
    else:  # the same, without a step of Python's for each key
        chained = b"+".join([b"", *added])
    replaced = [(key, old) for key in written if (old := before[key]) is not None]
    return _Change(chained, _sum_of(added) - _sum_of(_hashes(replaced)))


def _after(history: History, run: bytes, number: int, change: _Change, time_ns: int) -> History:
    """What a run's commit makes of a history; the runs are the same object where it was not the run's first one."""
    head, runs = history
    if not runs or runs[-1].id != run:
        runs = (*runs, Run(run, number, head.chain))[-RUNS_MAX:]
    link = head.chain + number.to_bytes(_NUMBER_BYTES, "big") + change.chained
    chain = blake2b(link, digest_size=HASH_BYTES).digest()
    return History(Lineage(run, number, chain, _digest_of(_number_of(head.digest) + change.added), time_ns), runs)


def _begun_anew(txn: ReadTxn, last: Lineage | None, runs: tuple[Run, ...]) -> tuple[Lineage, tuple[Run, ...]]:
    """For a store that was changed without these records, or never had them: its commits behind `last`, the last one
    that was recorded, are of an unknown run."""
    number = txn.number
    if number == 0:
        return Lineage(UNKNOWN_RUN, 0, bytes(HASH_BYTES), bytes(HASH_BYTES), 0), ()
    recorded = last.number if last is not None else 0
    log.warning(event("lineage of the metadata begins", commits=number, recorded=recorded, action="reading all keys"))
    digest = scan_digest(txn)
    if last is None or recorded > number:  # its numbers began anew, too: LMDB's compacting copy does that
        runs = (Run(UNKNOWN_RUN, 1, b""),)
    else:
        runs = (*runs, Run(UNKNOWN_RUN, recorded + 1, last.chain))
    chain = blake2b(digest, digest_size=HASH_BYTES).digest()
    return Lineage(UNKNOWN_RUN, number, chain, digest, 0), runs
