"""What a commit writes, as the log of a group carries it: MessagePack, a list of pairs of key and value."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from dfslib.errors import InputOutput
from dfslib.namenode.metadata.engine import KEY_MAX, Writes
from dfslib.wire.undecodable import UNDECODABLE

COMMIT_BYTES_MAX: Final = 128 << 20
"""More than a commit has. An engine ends a group at 8 MiB; the largest of all transactions, one of a restore, writes at
most all small files that no datanode has yet, 64 MiB."""

_Key = Annotated[bytes, Meta(min_length=1, max_length=KEY_MAX)]

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[tuple[_Key, bytes | None]]).decode


def encode_writes(writes: Writes) -> bytes:
    """Keeps their order, which the lineage's chain depends on. Raises ValueError where they are more than any log
    takes."""
    data = _encode(list(writes.items()))
    if len(data) > COMMIT_BYTES_MAX:
        raise ValueError(f"a commit of {len(data)} bytes is more than the {COMMIT_BYTES_MAX} that a log takes")
    return data


def decode_writes(data: bytes) -> Writes:
    """Raises InputOutput where `encode_writes` has not made this."""
    if len(data) > COMMIT_BYTES_MAX:
        raise InputOutput(f"a commit of {len(data)} bytes is more than any has")
    try:
        pairs = _decode(data)
    except UNDECODABLE as error:
        raise InputOutput(f"a commit cannot be read: {error}") from None
    writes = dict(pairs)
    if len(writes) != len(pairs):
        raise InputOutput("a commit writes a key twice")
    return writes
