"""Stripes of erasure-coded shards, as the metadata, the shards' footers and the servers' messages describe them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta

from dfslib.errors import InvalidArgument
from dfslib.model import BLOCK_SIZE, BlockId, InodeId, Origin
from dfslib.wire.undecodable import UNDECODABLE

CODE: Final = "rs-gf8-11d-cauchy1"
"""Reed-Solomon over GF(2^8) with the polynomial 0x11d. Row i of the matrix, for k <= i < k + m, is 1 / (i XOR j)."""
DATA_MAX: Final = 10
PARITY_MAX: Final = 4
_ALIGN_BYTES: Final = 4096
"""Shards start at page boundaries of their source, so that an aligned page lies in one shard."""
_LABEL: Final = b"\0stripe"
"""Starts the path of the origin that holds a shard's stripe. No file's path contains NUL."""


class Scheme(NamedTuple):
    """The numbers of data and parity shards. Any `data` shards of a stripe suffice to read it."""

    data: int
    parity: int

    def __str__(self) -> str:
        return f"{self.data}+{self.parity}"

    @property
    def width(self) -> int:
        return self.data + self.parity

    @property
    def is_valid(self) -> bool:
        return 2 <= self.data <= DATA_MAX and 1 <= self.parity <= min(self.data, PARITY_MAX)

    def shard_bytes(self, size: int) -> int:
        """Return the size of each shard of a block, except the last data shard, which may be shorter."""
        return -(-size // (self.data * _ALIGN_BYTES)) * _ALIGN_BYTES

    def fits(self, size: int) -> bool:
        """Return whether a block of this size leaves no data shard empty."""
        return (self.data - 1) * self.shard_bytes(size) < size <= BLOCK_SIZE


def parse_scheme(text: str) -> Scheme:
    """Parse a scheme such as `4+2`. A space may replace the plus sign, as it does in URLs. Raises InvalidArgument."""
    numbers = text.split("+") if "+" in text else text.split()
    numbers = [one.strip() for one in numbers]
    is_pair = len(numbers) == 2 and all(one.isascii() and one.isdigit() and len(one) < 3 for one in numbers)
    if not is_pair or not (scheme := Scheme(*map(int, numbers))).is_valid:
        raise InvalidArgument(
            f"invalid scheme {text!r}: expected K+M such as 4+2, with 2 to {DATA_MAX} data shards, "
            f"and 1 to {PARITY_MAX} parity shards but no more than data shards"
        )
    return scheme


class Stripe(msgspec.Struct, frozen=True, array_like=True):
    """The shards of the block `source`, which had `size` bytes and the checksum `crc32c`.

    The first `data` of `shards` are consecutive ranges of that block, and the others are parity. The code treats the
    last data shard as padded with zeros. `sums` has the CRC32C of each shard.
    """

    code: str
    data: int
    source: BlockId
    size: int
    crc32c: int
    shards: tuple[BlockId, ...]
    sums: tuple[int, ...]

    def __post_init__(self) -> None:
        if self.code != CODE:
            raise ValueError(f"unknown erasure code {self.code!r}")
        if not (self.scheme.is_valid and self.scheme.fits(self.size)):
            raise ValueError(f"a block of {self.size} bytes cannot have the scheme {self.scheme}")
        if not len(self.sums) == len(self.shards) == len(set(self.shards) - {self.source}):
            raise ValueError("a stripe needs distinct shards, and one checksum for each")

    @property
    def id(self) -> BlockId:
        """The id of the last parity shard, which never outlives the stripe."""
        return self.shards[-1]

    @property
    def scheme(self) -> Scheme:
        return Scheme(self.data, len(self.shards) - self.data)

    @property
    def shard_bytes(self) -> int:
        return self.scheme.shard_bytes(self.size)

    def span(self, index: int) -> range:
        """Return the range of the source block that a data shard holds."""
        return range(index * self.shard_bytes, min(self.size, (index + 1) * self.shard_bytes))

    def size_of(self, index: int) -> int:
        return len(self.span(index)) if index < self.data else self.shard_bytes


class LocatedStripe(msgspec.Struct, frozen=True):
    """A stripe, and for each of its shards the URLs of the reachable datanodes that hold it."""

    stripe: Stripe
    urls: list[list[str]]


class ShardTarget(msgspec.Struct, frozen=True):
    """A new shard's id, the datanode that will store it, and the access token for that write."""

    block: BlockId
    url: str
    token: str


class EncodeRequest(msgspec.Struct, frozen=True):
    """Namenode to datanode: encode the local replica of `source`, if it has this size and checksum.

    The response proves bytes [0, `proof_bytes`) of each shard under `nonce`, for comparison with the targets' proofs.
    """

    source: BlockId
    size: int
    crc32c: int
    data: int
    targets: Annotated[list[ShardTarget], Meta(max_length=DATA_MAX + PARITY_MAX)]
    nonce: bytes
    proof_bytes: Annotated[int, Meta(ge=1)]


class EncodeAnswer(msgspec.Struct, frozen=True):
    """Datanode to namenode: every shard is durable on its target, and the parity decodes to the source."""

    sums: tuple[int, ...]
    proofs: list[str]


def label(stripe: Stripe) -> Origin:
    """Return the empty origin that stores a stripe in its shards' footers. The other origins are the source's."""
    return Origin(_LABEL + msgspec.msgpack.encode(stripe), InodeId(0), 0, 0)


def find_label(block: BlockId, origins: Sequence[Origin]) -> Stripe | None:
    """Return the stripe that a block was written for, or None if its origins have no valid label."""
    if not origins or not origins[-1].path.startswith(_LABEL):
        return None
    try:
        stripe = msgspec.msgpack.decode(origins[-1].path[len(_LABEL) :], type=Stripe)
    except UNDECODABLE:
        return None
    return stripe if block in stripe.shards else None


def own_origins(block: BlockId, origins: Sequence[Origin]) -> list[Origin]:
    """Return the file ranges in a block. For a shard, these are the parts of its source's origins that it holds."""
    if (stripe := find_label(block, origins)) is None:
        return list(origins)
    span, found = stripe.span(stripe.shards.index(block)), []
    for one in origins:
        start, end = max(one.block_offset, span.start), min(one.block_offset + one.length, span.stop)
        if start < end:
            found.append(
                Origin(one.path, one.ino, one.offset + start - one.block_offset, end - start, start - span.start)
            )
    return found
