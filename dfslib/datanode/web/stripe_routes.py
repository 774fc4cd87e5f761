"""`POST /stripes`: encode a local block, and store its shards on the datanodes that the namenode has chosen."""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import web
from crc32c import crc32c

from dfslib.datanode.services import SERVICES, Services
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.web.receiving import parse_crc32c
from dfslib.errors import ChecksumMismatch, InvalidArgument, NotFound, Unavailable
from dfslib.model import Origin, format_block
from dfslib.security.proofs import proof_of
from dfslib.transfer import erasure_code
from dfslib.transfer.answers import answer_json
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.body import whole_body
from dfslib.transfer.erasure_code import Shard
from dfslib.wire import messages, routes
from dfslib.wire.origins import encode_origins
from dfslib.wire.stripes import CODE, EncodeAnswer, EncodeRequest, Scheme, ShardTarget, Stripe, label, own_origins

_REQUEST_MAX: Final = 64 << 10
_PIECE_BYTES: Final = 1 << 20
"""The event loop copies whatever the socket does not take of a write at once."""
_STORE_S: Final = 60.0
"""The time that a target has to store a shard of up to 32 MiB."""


async def encode_block(request: web.Request) -> web.Response:
    """Respond only once every shard is durable. After any failure the namenode deletes those that were stored."""
    services = request.app[SERVICES]
    body = await whole_body(request, _REQUEST_MAX)
    if crc32c(body) != parse_crc32c(request.headers.get(routes.HEADER_CRC32C)):  # the signature covers this header
        raise InvalidArgument(f"the request body does not match {routes.HEADER_CRC32C}")
    asked = messages.decode(body, EncodeRequest)
    loop = asyncio.get_running_loop()
    stripe, shards, origins = await loop.run_in_executor(services.pool, _encode, services.store, asked)
    header = encode_origins([*origins, label(stripe)])
    writes = (_store(services, *one, header) for one in zip(asked.targets, shards, stripe.sums, strict=True))
    outcomes = await asyncio.gather(*writes, return_exceptions=True)
    if errors := {one.url: error for one, error in zip(asked.targets, outcomes, strict=True) if error is not None}:
        reasons = "; ".join(f"{url}: {str(error) or type(error).__name__}" for url, error in errors.items())
        raise Unavailable(f"cannot store the shards of block {format_block(asked.source)}: {reasons}")
    services.metrics.encoded_bytes.inc(asked.size)
    proofs = [proof_of(asked.nonce, memoryview(shard)[: asked.proof_bytes]) for shard in shards]
    return answer_json(EncodeAnswer(stripe.sums, proofs))


def _encode(store: BlockStore, asked: EncodeRequest) -> tuple[Stripe, list[Shard], list[Origin]]:
    """Return the stripe, its shards and the block's origins. Raises NotFound or ChecksumMismatch for a bad replica."""
    scheme, name = Scheme(asked.data, len(asked.targets) - asked.data), format_block(asked.source)
    if not (scheme.is_valid and scheme.fits(asked.size)):
        raise InvalidArgument(f"a block of {asked.size} bytes cannot have the scheme {scheme}")
    step = scheme.shard_bytes(asked.size)
    try:
        with store.opened(asked.source) as block:
            if block.size != asked.size:
                raise ChecksumMismatch(f"this replica of block {name} has {block.size} bytes instead of {asked.size}")
            data = [bytes(block.read(at, min(at + step, block.size))) for at in range(0, block.size, step)]
            origins = own_origins(asked.source, block.footer.origins)
    except BadBlock as error:
        raise NotFound(f"this replica of block {name} is corrupt: {error}") from error
    shards = erasure_code.encode(scheme, data, asked.crc32c)
    ids, sums = tuple(target.block for target in asked.targets), tuple(crc32c(shard) for shard in shards)
    return Stripe(CODE, scheme.data, asked.source, asked.size, asked.crc32c, ids, sums), shards, origins


async def _store(services: Services, target: ShardTarget, shard: Shard, checksum: int, origins: str) -> None:
    headers = {routes.HEADER_PASS: target.token, routes.HEADER_CRC32C: f"{checksum:08x}", routes.HEADER_ORIGIN: origins}
    pieces = [memoryview(shard)[at : at + _PIECE_BYTES] for at in range(0, len(shard), _PIECE_BYTES)]
    async with asyncio.timeout(_STORE_S):
        stored = await services.block_client.put(target.url, target.block, pieces, headers)
    if (stored.size, stored.crc32c) != (len(shard), f"{checksum:08x}"):
        raise ChecksumMismatch(f"the datanode stored {stored.size} bytes with CRC32C {stored.crc32c}")
