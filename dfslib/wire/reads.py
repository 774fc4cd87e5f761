"""`GET /blocks?reads=...`: reads several short ranges of blocks from a datanode in one request.

The response starts with the length of each range (32 bits, little-endian; shorter than requested only at the end of a
block), followed by the data of all ranges in order.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from dfslib.errors import InputOutput, InvalidArgument
from dfslib.model import BlockId, format_block
from dfslib.wire.routes import BLOCKS

READS: Final = "reads"
READS_MAX: Final = 32
"""The most ranges in one request."""
READ_BYTES_MAX: Final = 256 << 10
"""The most bytes in all ranges together."""
_LENGTH_BYTES: Final = 4
_RANGE: Final = re.compile(rb"([0-9a-f]{16}):(\d{1,10})-(\d{1,10})")


class BlockRange(NamedTuple):
    """Bytes [start, end) of a block."""

    block: BlockId
    start: int
    end: int

    @property
    def size(self) -> int:
        return self.end - self.start


def reads_url(ranges: Sequence[BlockRange]) -> str:
    """Return the path and query of a request for these ranges."""
    return f"{BLOCKS}?{READS}={encode_ranges(ranges)}"


def encode_ranges(ranges: Sequence[BlockRange]) -> str:
    return ",".join(f"{format_block(one.block)}:{one.start}-{one.end}" for one in ranges)


def parse_ranges(text: bytes) -> list[BlockRange]:
    """Parse a comma-separated list of ID:START-END. Raises InvalidArgument."""
    ranges: list[BlockRange] = []
    for part in text.split(b","):
        match = _RANGE.fullmatch(part)
        if match is None or int(match[2]) >= int(match[3]):
            raise InvalidArgument(f"{part.decode('utf-8', 'replace')!r} is not ID:START-END with START less than END")
        ranges.append(BlockRange(BlockId(int(match[1], 16)), int(match[2]), int(match[3])))
    return ranges


def parse_reads(text: bytes) -> list[BlockRange]:
    """Parse the `reads` parameter and check its limits. Raises InvalidArgument."""
    ranges = parse_ranges(text)
    if len(ranges) > READS_MAX:
        raise InvalidArgument(f"a request may have at most {READS_MAX} ranges, not {len(ranges)}")
    if sum(one.size for one in ranges) > READ_BYTES_MAX:
        raise InvalidArgument(f"a request may read at most {READ_BYTES_MAX} bytes")
    return ranges


def answer_bytes(asked: int, ranges: int) -> int:
    """Return the largest size of a response for `asked` bytes in this many ranges."""
    return asked + _LENGTH_BYTES * ranges


def encode_answer(found: Sequence[bytes]) -> list[bytes]:
    """Return the response body as a list of buffers."""
    return [struct.pack(f"<{len(found)}I", *map(len, found)), *found]


def split_answer(body: bytearray, ranges: Sequence[BlockRange]) -> list[bytearray]:
    """Split a response into the data of each range. Raises InputOutput if it does not match the request.

    Each range gets its own buffer, because some may be cached longer than others.
    """
    at = _LENGTH_BYTES * len(ranges)
    if len(body) < at:
        raise InputOutput(f"the datanode's response of {len(body)} bytes is too short for {len(ranges)} reads")
    found: list[bytearray] = []
    for asked, length in zip(ranges, struct.unpack_from(f"<{len(ranges)}I", body), strict=True):
        if length > asked.size:
            raise InputOutput(f"the datanode sent {length} bytes for a read of {asked.size}")
        found.append(body[at : at + length])
        at += length
    if at != len(body):
        raise InputOutput(f"the datanode sent {len(body)} bytes but announced {at}")
    return found
