"""Records of the datanodes that an operator has approved or revoked.

A datanode without such a record gets the default treatment. The records survive the removal of a revoked datanode and
are part of the metadata archive, so it stays revoked.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import Final

import msgspec

from dfslib.model import NodeId
from dfslib.tree import keys
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

_ENDED_KEPT: Final = 100


class ApprovalState(enum.StrEnum):
    APPROVED = "approved"
    """The datanode gets a key when it enrols from the address for which it was approved."""
    MEMBER = "member"
    """The datanode was approved and has joined. If the record has no salt, it has been forgotten since."""
    REVOKED = "revoked"


class ApprovalRecord(msgspec.Struct, frozen=True, array_like=True):
    """An operator's decision about a datanode.

    `address` is the address it enrolled from, or its URL. `salt` identifies its only valid key, and is empty if it has
    none.
    """

    node_id: NodeId
    standing: ApprovalState
    since_ns: int
    address: str = ""
    salt: str = ""


class GenerationRecord(msgspec.Struct, frozen=True, array_like=True):
    """The generation number of the shared read key. `ended_ns` lists when earlier generations ended, oldest first."""

    number: int = 0
    ended_ns: list[int] = []


_decode: Final = msgspec.msgpack.Decoder(ApprovalRecord).decode
_decode_generation: Final = msgspec.msgpack.Decoder(GenerationRecord).decode
_encode: Final = msgspec.msgpack.Encoder().encode


def put_approval(txn: Txn, record: ApprovalRecord) -> None:
    txn.put(keys.approval(record.node_id), _encode(record))


def scan_approvals(txn: ReadTxn) -> Iterator[ApprovalRecord]:
    for _, value in txn.scan(keys.APPROVALS, prefix_end(keys.APPROVALS)):
        yield _decode(value)


def get_generation(txn: ReadTxn) -> GenerationRecord:
    data = txn.get(keys.GENERATION)
    return GenerationRecord() if data is None else _decode_generation(data)


def end_generation(txn: Txn, now_ns: int) -> GenerationRecord:
    """Start a new generation of the shared read key, and return its record."""
    before = get_generation(txn)
    record = GenerationRecord(before.number + 1, [*before.ended_ns, now_ns][-_ENDED_KEPT:])
    txn.put(keys.GENERATION, _encode(record))
    return record
