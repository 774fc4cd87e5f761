"""How the namenode's latest commits go to the datanode that keeps a second log of them, and back.

Over a WebSocket at `routes.LOG` the namenode sends a `Batch` at a time, and waits for an answer: a binary frame, empty
once all of it is on disk. Anything else ends the connection. `GET routes.LOG/NAME` gives a file back, as it is kept:

    frames (frames.py), in each of them
        the position that the record leads to (positions.py), 77 bytes, blank where it leads nowhere
        the record
    any number of FILLER
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, BinaryIO, Final

import msgspec
from msgspec import Meta

from dfslib.wire.frames import frame, read_frames

BATCH_BYTES: Final = 1 << 20
"""Of records in a batch, unless one alone has more."""
MESSAGE_MAX: Final = 320 << 20
"""More than a commit has: 256 functions, each of which writes up to a frame of a session."""
POSITION_BYTES: Final = 77
FILLER: Final = b"\xff"
"""Where records are still to come. Every build stops reading at it, since no frame is that long; some take zeros for
frames."""

FileName = Annotated[str, Meta(pattern=r"\A\d{6}-\d{20}-[0-9a-f]{8}\Z")]
"""The epoch and the first commit of a file, and the connection over which it comes: none goes on with another's."""


class Append(msgspec.Struct, frozen=True, array_like=True, tag="a"):
    """To the end of a file, which is made where there is none. `position`: what the last record leads to, if any."""

    name: FileName
    records: Annotated[list[bytes], Meta(min_length=1)]
    position: str = ""


class Keep(msgspec.Struct, frozen=True, array_like=True, tag="k"):
    """These files; all others are not needed any more."""

    names: list[FileName]


Change = Append | Keep


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """`epoch`: the sender's. A datanode that has met a later one takes nothing."""

    epoch: int
    changes: list[Change]


encode: Final = msgspec.msgpack.Encoder().encode
decode_batch: Final = msgspec.msgpack.Decoder(Batch).decode


def log_frame(record: bytes, position: str = "") -> bytes:
    """As it is kept."""
    return frame(position.encode().ljust(POSITION_BYTES) + record)


def read_log(file: BinaryIO) -> Iterator[tuple[str, bytes]]:
    """Positions and records, as far as they can be read: what stands behind that was never acknowledged, or is
    damaged. Raises OSError."""
    for payload in read_frames(file, MESSAGE_MAX):
        yield payload[:POSITION_BYTES].decode("ascii", "replace").strip(), payload[POSITION_BYTES:]
