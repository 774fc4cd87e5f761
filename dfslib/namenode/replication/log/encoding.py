"""Encodes a commit's writes for the log, as a MessagePack list of key-value pairs."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from dfslib.errors import InputOutput
from dfslib.tree.transactions.engine import KEY_MAX, Writes
from dfslib.wire.undecodable import UNDECODABLE

COMMIT_BYTES_MAX: Final = 128 << 20
"""An upper bound. The engine ends a batch at 8 MiB. The largest transaction, a restore's, writes at most all small
files that no datanode has yet, which is 64 MiB.
"""

_Key = Annotated[bytes, Meta(min_length=1, max_length=KEY_MAX)]

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[tuple[_Key, bytes | None]]).decode


def encode_writes(writes: Writes) -> bytes:
    """Encode the writes in order, which the hash chain depends on. Raises ValueError if they are too large."""
    data = _encode(list(writes.items()))
    if len(data) > COMMIT_BYTES_MAX:
        raise ValueError(f"a commit of {len(data)} bytes exceeds the log's limit of {COMMIT_BYTES_MAX}")
    return data


def decode_writes(data: bytes) -> Writes:
    """Decode the result of `encode_writes`. Raises InputOutput for anything else."""
    if len(data) > COMMIT_BYTES_MAX:
        raise InputOutput(f"a commit of {len(data)} bytes exceeds the log's limit of {COMMIT_BYTES_MAX}")
    try:
        pairs = _decode(data)
    except UNDECODABLE as error:
        raise InputOutput(f"a commit cannot be read: {error}") from None
    writes = dict(pairs)
    if len(writes) != len(pairs):
        raise InputOutput("a commit writes a key twice")
    return writes
