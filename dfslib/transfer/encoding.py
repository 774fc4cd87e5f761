"""The namenode's request to a datanode to erasure-code a block."""

from __future__ import annotations

from typing import Final

import aiohttp
from crc32c import crc32c

from dfslib.errors import Unavailable
from dfslib.transfer.peer_session import PeerSession, read_limited, why_no_answer
from dfslib.wire import messages, routes
from dfslib.wire.stripes import EncodeAnswer, EncodeRequest

_TIMEOUT: Final = aiohttp.ClientTimeout(total=90, sock_connect=5)
"""Longer than the datanode waits for its targets, so that its error names the one that failed."""
_BODY_MAX: Final = 64 << 10


async def request_encoding(session: PeerSession, url: str, asked: EncodeRequest) -> EncodeAnswer:
    """Have the datanode at `url` encode a block. Raises the error that it reports, or Unavailable."""
    body = messages.encode(asked)
    headers = {routes.HEADER_CRC32C: f"{crc32c(body):08x}"}
    try:
        async with session.post(
            url.rstrip("/") + routes.STRIPES, data=body, headers=headers, timeout=_TIMEOUT
        ) as answer:
            data = await read_limited(answer, _BODY_MAX)
    except (aiohttp.ClientError, OSError) as error:
        raise Unavailable(f"{url}: {why_no_answer(error)}") from error
    if answer.status != 200:
        raise messages.decode_error(data, answer.status)
    return messages.decode(data, EncodeAnswer)
