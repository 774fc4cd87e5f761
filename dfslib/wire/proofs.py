"""`GET /proofs?nonce=...&reads=...`: a datanode proves that it holds ranges of blocks (security/proofs.py).

The namenode requests this before it deletes other replicas of those blocks.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta

from dfslib.errors import InvalidArgument
from dfslib.security.proofs import NONCE_BYTES
from dfslib.wire.paths import parse_query
from dfslib.wire.reads import READS, BlockRange, encode_ranges, parse_ranges
from dfslib.wire.routes import PROOFS

RANGES_MAX: Final = 100
"""The most ranges in one request, which take an old disk about a second."""
RANGE_BYTES: Final = 64 << 10
_NONCE: Final = re.compile(rb"[0-9a-f]{%d}" % (2 * NONCE_BYTES))


class ProofsBody(msgspec.Struct, frozen=True):
    """Datanode to namenode: proofs that the datanode stores the requested block ranges, one per range, in order.

    A proof is empty if its range is missing or damaged.
    """

    proofs: list[Annotated[str, Meta(pattern=r"\A([0-9a-f]{32})?\Z")]]


class Wanted(NamedTuple):
    nonce: bytes
    ranges: list[BlockRange]


def proofs_url(nonce: bytes, ranges: Sequence[BlockRange]) -> str:
    """Return the path and query of a request for proofs."""
    return f"{PROOFS}?nonce={nonce.hex()}&{READS}={encode_ranges(ranges)}"


def parse_wanted(query: str) -> Wanted:
    """Parse the query of a request for proofs. Raises InvalidArgument."""
    values = parse_query(query)
    nonce = values.pop("nonce", b"")
    ranges = parse_ranges(values.pop(READS, b""))
    if values or not _NONCE.fullmatch(nonce):
        raise InvalidArgument(
            f"expected only the parameters `nonce` ({NONCE_BYTES} bytes in hexadecimal) and `{READS}`"
        )
    if len(ranges) > RANGES_MAX or any(one.size > RANGE_BYTES for one in ranges):
        raise InvalidArgument(f"a request may have at most {RANGES_MAX} ranges of {RANGE_BYTES} bytes each")
    return Wanted(bytes.fromhex(nonce.decode()), ranges)
