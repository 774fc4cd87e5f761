"""Whether an exporter is asked where it says that it is, or is relayed. That is decided when it comes."""

from __future__ import annotations

from typing import Final

import aiohttp

from dfslib.transfer.peer_session import PeerSession, why_no_answer
from dfslib.wire import routes

_TIMEOUT: Final = aiohttp.ClientTimeout(total=5, sock_connect=2)
"""A firewall may say nothing. The exporter waits ten seconds for its answer."""


async def why_unreached(session: PeerSession, url: str, life: str) -> str:
    """What keeps the namenode from the process with this name at `url`; empty where nothing does. Behind NAT an
    exporter names an address of its own network, which another machine may have in the namenode's."""
    try:
        async with session.get(url + routes.HEALTHZ, timeout=_TIMEOUT) as answer:
            is_it = answer.headers.get(routes.HEADER_CHALLENGE) == life
    except TimeoutError:
        return f"{url} does not answer"
    except (aiohttp.ClientError, OSError) as error:
        return f"{url}: {why_no_answer(error)}"
    return "" if is_it else f"another server answers at {url}"
