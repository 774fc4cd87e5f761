"""The queue of what lifecycle rules must look at, in the order in which it is due. files/lifecycle.py empties it.

A *subject* is a file in the tree, or an entry of a versioned bucket (object_index.py). A transaction only queues the
subjects that it has changed, as due at once. They are then compared with the rules in the background, and queued again
for the time at which they expire. Every subject is compared again before it is deleted, so a stale item is harmless.

A change of the rules, or the arrival of a whole directory, starts a *walk* that queues everything concerned.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import blake2b
from typing import Final

import msgspec

from dfslib.model import ROOT, InodeId
from dfslib.tree import keys, records
from dfslib.tree.descriptions import OBJECT
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.wire.lifecycle import Lifecycle

ARRIVED: Final = 0
"""The due time of a file that has got a name, or of an entry that has been written."""
CHANGED: Final = 1
"""The due time of any other subject that is to be looked at now."""
_WITH_SIZES: Final = b"sizes"


class Subject(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The file `ino` or, with a `key`, the entry with this time in the bucket whose directory is `ino`."""

    ino: InodeId
    key: bytes = b""
    time_ns: int = 0

    @property
    def id(self) -> bytes:
        digest = blake2b(b"%d/%b" % (self.time_ns, self.key), digest_size=16).digest() if self.key else b""
        return self.ino.to_bytes(8, "big") + digest


class Tracked(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A subject that has the prefix of a rule. `arrived_ns` is when a file got its name, or 0 if that is not known."""

    due_s: int | None = None
    arrived_ns: int = 0


class Walk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Queues a directory's entries after the name `after`, with the time `due_s`.

    A walk of versions continues with those of the key `after` that are older than `before_ns`.
    """

    due_s: int = CHANGED
    after: bytes = b""
    before_ns: int | None = None


_decode_subject: Final = msgspec.msgpack.Decoder(Subject).decode
_decode_tracked: Final = msgspec.msgpack.Decoder(Tracked).decode
decode_walk: Final = msgspec.msgpack.Decoder(Walk).decode


def is_on(txn: ReadTxn) -> bool:
    """Return whether any bucket has rules."""
    return txn.get(keys.LIFECYCLE) is not None


def set_rules(txn: Txn, bucket: InodeId, lifecycle: Lifecycle | None) -> None:
    """Index the new rules in a bucket's settings (buckets.py), and start the walks that apply them to what it holds."""
    if rules := [] if lifecycle is None else [rule for rule in lifecycle.rules if rule.enabled]:
        txn.put(keys.with_rules(bucket), _WITH_SIZES if any(rule.has_sizes for rule in rules) else b"")
        start_walk(txn, bucket, CHANGED)
        txn.put(keys.version_walk(bucket), records.encode(Walk()))
        _summarize(txn)
    else:
        forget_buckets(txn, [bucket])


def forget_buckets(txn: Txn, directories: Sequence[InodeId]) -> None:
    for directory in directories:
        txn.delete(keys.with_rules(directory))
    if directories:
        _summarize(txn)


def _summarize(txn: Txn) -> None:
    if states := [bytes(state) for _, state in txn.scan(keys.WITH_RULES, prefix_end(keys.WITH_RULES))]:
        txn.put(keys.LIFECYCLE, max(states))
    else:
        txn.delete(keys.LIFECYCLE)


def scan_buckets(txn: ReadTxn) -> Iterator[InodeId]:
    """Yield the directories that have enabled rules. They may be gone, or no longer be buckets."""
    for key, _ in txn.scan(keys.WITH_RULES, prefix_end(keys.WITH_RULES)):
        yield InodeId(keys.state_id(key))


def get_clock(txn: ReadTxn) -> int:
    """Return the stored time of the rules' clock (files/lifecycle.py), in seconds since the epoch."""
    data = txn.get(keys.LIFECYCLE_CLOCK)
    return 0 if data is None else msgspec.msgpack.decode(data, type=int)


def set_clock(txn: Txn, now_s: int) -> None:
    records.put_state(txn, keys.LIFECYCLE_CLOCK, now_s)


def enqueue(txn: Txn, subject: Subject, due_s: int) -> None:
    txn.put(keys.due(due_s, subject.id), records.encode(subject))


def scan_due(txn: ReadTxn, now_s: int) -> Iterator[tuple[int, Subject]]:
    for key, data in txn.scan(keys.DUE, keys.due(max(now_s, CHANGED) + 1, b"")):
        yield keys.due_time(key), _decode_subject(data)


def find_tracked(txn: ReadTxn, subject: Subject) -> Tracked | None:
    data = txn.get(keys.TRACKED + subject.id)
    return None if data is None else _decode_tracked(data)


def track(txn: Txn, subject: Subject, new: Tracked | None) -> None:
    """Store when a subject is due, in place of what was stored. None forgets it."""
    if (old := find_tracked(txn, subject)) is not None and old.due_s is not None:
        txn.delete(keys.due(old.due_s, subject.id))
    if new is not None:
        txn.put(keys.TRACKED + subject.id, records.encode(new))
        if new.due_s is not None:
            enqueue(txn, subject, new.due_s)
    elif old is not None:
        txn.delete(keys.TRACKED + subject.id)


def start_walk(txn: Txn, directory: InodeId, due_s: int) -> None:
    """Start a directory's walk, or start it again. An unfinished walk of a directory that has arrived stays one."""
    key = keys.walk(directory)
    earlier = CHANGED if (data := txn.get(key)) is None else decode_walk(data).due_s
    txn.put(key, records.encode(Walk(min(due_s, earlier))))


def first_walk(txn: ReadTxn) -> tuple[bytes, Walk] | None:
    """Return the key and the state of the next walk, of a directory or of a bucket's versions."""
    found = next(txn.scan(keys.WALKS, prefix_end(keys.WALKS)), None)
    return None if found is None else (bytes(found[0]), decode_walk(found[1]))


def note_version(txn: Txn, bucket: InodeId, key: bytes, time_ns: int) -> None:
    """Queue an entry of a versioned bucket that has been written or destroyed."""
    if txn.get(keys.with_rules(bucket)) is not None:
        enqueue(txn, Subject(bucket, key, time_ns), ARRIVED)


def note_files(txn: Txn) -> None:
    """Queue the files whose name, tags or size a transaction has changed. Call this once, at its end.

    A write needs nothing else: it only postpones a file's expiry, which is noticed when that is due.
    """
    if (state := txn.get(keys.LIFECYCLE)) is None:
        return
    named: dict[int, set[InodeId]] = {}
    changed: set[int] = set()
    tagged: set[int] = set()
    for key, value in txn.writes.items():
        kind = key[:1]
        if kind == keys.NAMES and value is not None:
            named.setdefault(keys.owner(key), set()).add(keys.place_of(key)[0])
        elif kind == keys.NAMES or (kind == keys.INODES and state == _WITH_SIZES):
            changed.add(keys.owner(key))
        elif kind == keys.XATTRS and value is not None and key[keys.OWNER_END :] == OBJECT:
            tagged.add(keys.owner(key))
    known: dict[InodeId, bool] = {}
    for ino in map(InodeId, sorted(changed.union(named, tagged))):
        if ino in named and any(_is_under_rules(txn, parent, known) for parent in named[ino]):
            enqueue(txn, Subject(ino), ARRIVED)
            if txn.before(keys.inode(ino)) is not None and records.named_attr(txn, ino).is_dir:
                start_walk(txn, ino, ARRIVED)
        elif ino in named and txn.get(keys.with_rules(ino)) is not None:  # it may have become a bucket again
            start_walk(txn, ino, CHANGED)
        elif (ino in tagged and ino not in named) or (
            ino in changed and txn.get(keys.TRACKED + Subject(ino).id) is not None
        ):
            enqueue(txn, Subject(ino), CHANGED)


def _is_under_rules(txn: ReadTxn, directory: InodeId, known: dict[InodeId, bool]) -> bool:
    if directory not in known:
        here = directory
        while not (found := txn.get(keys.with_rules(here)) is not None):
            if here == ROOT or (data := txn.get(keys.inode(here))) is None:
                break
            here = records.decode_attr(data).parent
        known[directory] = found
    return known[directory]
