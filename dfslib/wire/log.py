"""The protocol and file format of the standby log: a datanode's copy of the namenode's latest commits.

The namenode sends one `Batch` at a time over a WebSocket at `routes.LOG`. The datanode replies with an empty binary
frame once the batch is on disk; any other reply ends the connection. `GET routes.LOG/NAME` returns a file as stored:

    frames (frames.py), each containing
        the position after the record (positions.py): 77 bytes, or spaces if it has none
        the record
    any number of FILLER bytes
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, BinaryIO, Final

import msgspec
from msgspec import Meta

from dfslib.wire.frames import frame, read_frames

BATCH_BYTES: Final = 1 << 20
"""The most record bytes in a batch, unless a single record is larger."""
MESSAGE_MAX: Final = 320 << 20
"""Larger than any commit, which has up to 256 transactions that each write up to one session frame."""
POSITION_BYTES: Final = 77
FILLER: Final = b"\xff"
"""Fills the preallocated end of a file. Every release stops reading there, because it gives an impossible length; some
would take zeros for frames.
"""

FileName = Annotated[str, Meta(pattern=r"\A\d{6}-\d{20}-[0-9a-f]{8}\Z")]
"""A file's epoch, first commit number and connection id. One connection never appends to another's file."""


class Append(msgspec.Struct, frozen=True, array_like=True, tag="a"):
    """Append records to a log file, creating it if needed. `position` is the one after the last record, if any."""

    name: FileName
    records: Annotated[list[bytes], Meta(min_length=1)]
    position: str = ""


class Keep(msgspec.Struct, frozen=True, array_like=True, tag="k"):
    """A standby log command: keep only the listed log files, and delete all others."""

    names: list[FileName]


Change = Append | Keep


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """Namenode to datanode: changes to the standby log. A datanode that has seen a later `epoch` refuses them."""

    epoch: int
    changes: list[Change]


encode: Final = msgspec.msgpack.Encoder().encode
decode_batch: Final = msgspec.msgpack.Decoder(Batch).decode


def log_frame(record: bytes, position: str = "") -> bytes:
    """Encode a record and its position as a frame of a log file."""
    return frame(position.encode().ljust(POSITION_BYTES) + record)


def read_log(file: BinaryIO) -> Iterator[tuple[str, bytes]]:
    """Yield the position and record of each frame, up to the first invalid one. Raises OSError.

    Anything after that was never acknowledged or is damaged.
    """
    for payload in read_frames(file, MESSAGE_MAX):
        yield payload[:POSITION_BYTES].decode("ascii", "replace").strip(), payload[POSITION_BYTES:]
