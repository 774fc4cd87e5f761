"""What operators have decided about datanodes: who was let in, and who is kept out.

A datanode of which there is no such record is one like others. These records stay when a revoked datanode is struck,
and go into the copies of the metadata: so it stays revoked.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import Final

import msgspec

from dfslib.model import NodeId
from dfslib.namenode.metadata.engine import ReadTxn, Txn, prefix_end
from dfslib.namenode.namespace import keys

_ENDED_KEPT: Final = 100


class Standing(enum.StrEnum):
    APPROVED = "approved"
    """It is given a key when it asks from the address that it was approved at."""
    MEMBER = "member"
    """It was approved, and has joined; without a salt: and was forgotten since."""
    REVOKED = "revoked"


class StandingRecord(msgspec.Struct, frozen=True, array_like=True):
    """`address`: where it asked from, or its URL. `salt`: of the one key that counts for it, empty where none does."""

    node_id: NodeId
    standing: Standing
    since_ns: int
    address: str = ""
    salt: str = ""


class GenerationRecord(msgspec.Struct, frozen=True, array_like=True):
    """Of the key of reading. `ended_ns`: when those before ended, the last one last."""

    number: int = 0
    ended_ns: list[int] = []


_decode: Final = msgspec.msgpack.Decoder(StandingRecord).decode
_decode_generation: Final = msgspec.msgpack.Decoder(GenerationRecord).decode
_encode: Final = msgspec.msgpack.Encoder().encode


def put_standing(txn: Txn, record: StandingRecord) -> None:
    txn.put(keys.standing(record.node_id), _encode(record))


def scan_standings(txn: ReadTxn) -> Iterator[StandingRecord]:
    for _, value in txn.scan(keys.STANDINGS, prefix_end(keys.STANDINGS)):
        yield _decode(value)


def get_generation(txn: ReadTxn) -> GenerationRecord:
    data = txn.get(keys.GENERATION)
    return GenerationRecord() if data is None else _decode_generation(data)


def end_generation(txn: Txn, now_ns: int) -> GenerationRecord:
    """Have another key of reading."""
    before = get_generation(txn)
    record = GenerationRecord(before.number + 1, [*before.ended_ns, now_ns][-_ENDED_KEPT:])
    txn.put(keys.GENERATION, _encode(record))
    return record
