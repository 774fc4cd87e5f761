"""Check that datanodes really hold the blocks that they report.

Only the data itself is trusted, or a proof that matches another replica's data.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import aiohttp
from crc32c import crc32c

from dfslib.errors import InvalidArgument
from dfslib.model import BlockId
from dfslib.transfer.peer_session import PeerSession, read_limited
from dfslib.wire import messages, routes
from dfslib.wire.proofs import ProofsBody, proofs_url
from dfslib.wire.reads import BlockRange

_CONNECT_S: Final = 2
_TIMEOUT_S: Final = 10.0
_RANGE_S: Final = 0.2
"""Extra time per range, to allow for slow or busy disks."""
_READ_TIMEOUT: Final = aiohttp.ClientTimeout(total=60, sock_connect=_CONNECT_S, sock_read=10)
_BODY_MAX: Final = 64 << 10


async def ask_for_proofs(
    session: PeerSession, url: str, nonce: bytes, ranges: Sequence[BlockRange]
) -> list[str] | None:
    """Request a proof of possession for each range. A proof is "" if the datanode lacks the range.

    Returns None if no valid response arrives in time.
    """
    timeout = aiohttp.ClientTimeout(total=_TIMEOUT_S + _RANGE_S * len(ranges), sock_connect=_CONNECT_S)
    try:
        async with session.get(url.rstrip("/") + proofs_url(nonce, ranges), timeout=timeout) as answer:
            body = await read_limited(answer, _BODY_MAX) if answer.status == 200 else b""
        proofs = messages.decode(body, ProofsBody).proofs
    except (InvalidArgument, aiohttp.ClientError, TimeoutError, OSError):
        return None
    return proofs if len(proofs) == len(ranges) else None


async def has_block(session: PeerSession, url: str, block: BlockId, size: int, checksum: int) -> bool | None:
    """Read a whole block from a datanode and return whether it is intact, or None if that cannot be determined."""
    found, count = 0, 0
    try:
        async with session.get(
            url.rstrip("/") + routes.block(block), params={"local": "true"}, timeout=_READ_TIMEOUT
        ) as answer:
            if answer.status != 200:
                return False if answer.status == 404 else None  # another error does not mean that the block is missing
            async for piece in answer.content.iter_any():
                found, count = crc32c(piece, found), count + len(piece)
                if count > size:
                    return False
    except (aiohttp.ClientError, TimeoutError, OSError):
        return None
    return (found, count) == (checksum, size)
