"""What the event feed needs from a commit: the changes to names and inodes, with the values that they replaced.

While anyone watches, they are stored in each log record (`Record.changes`), so the feed can resume after a restart.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.replication.log.tail import Trimmed
from dfslib.tree import keys
from dfslib.tree.transactions.engine import Writes

Change = tuple[bytes, bytes | None, bytes | None]
"""The key of a name or an inode, and its values before and after a transaction. None means absent.

A mount's transaction also lists the key of its result slot, without values, because that names the session.
"""

_KINDS: Final = (keys.DENTRIES[0], keys.INODES[0])
_SLOTS: Final = keys.RESULT_SLOTS[0]
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[list[Change]]).decode


class Commit(NamedTuple):
    """The changes that each transaction of a commit made to the tree."""

    number: int
    chain: bytes
    time_ns: int
    transactions: list[list[Change]]


def encode_changes(transactions: Sequence[Sequence[Writes]], was: Writes) -> bytes | None:
    """Encode the old and new values of the entries and inodes that a commit changed, for its log record.

    Each transaction is a list of steps. `was` has the values from before the commit. Returns None for a commit that
    begins or ends a restore, because events cannot describe it.
    """
    if keys.RESTORING in was:
        return None
    now: dict[bytes, bytes | None] = {}
    found: list[list[Change]] = []
    for steps in transactions:
        slots: list[Change] = [(key, None, None) for writes in steps for key in writes if key[0] == _SLOTS]
        for writes in steps:
            changes = [(key, now.get(key, was[key]), value) for key, value in writes.items() if key[0] in _KINDS]
            now.update((key, value) for key, _, value in changes)
            if changes:
                found.append(changes + slots[:1])
    return _encode(found)


def decode_changes(record: Record) -> Commit:
    """Decode the entry and inode changes in a log record. Raises Trimmed if it was logged without them."""
    if record.changes is None:
        raise Trimmed(f"commit {record.head.number} was logged without its changes")
    return Commit(record.head.number, record.head.chain, record.head.time_ns, _decode(record.changes))
