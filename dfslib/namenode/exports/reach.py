"""Probe a newly registered exporter, to decide whether it is reached directly or must be relayed."""

from __future__ import annotations

from typing import Final

import aiohttp

from dfslib.transfer.peer_session import PeerSession, why_no_answer
from dfslib.wire import routes

_TIMEOUT: Final = aiohttp.ClientTimeout(total=5, sock_connect=2)
"""A firewall may drop packets silently, and the exporter waits only ten seconds for its response."""


async def probe_exporter(session: PeerSession, url: str, life: str) -> str:
    """Return why the exporter process `life` cannot be reached at `url`, or "" if it can.

    The process ID is checked because an exporter behind NAT reports a private address, which may belong to another
    machine in the namenode's network.
    """
    try:
        async with session.get(url + routes.HEALTHZ, timeout=_TIMEOUT) as answer:
            is_it = answer.headers.get(routes.HEADER_CHALLENGE) == life
    except TimeoutError:
        return f"{url} does not answer"
    except (aiohttp.ClientError, OSError) as error:
        return f"{url}: {why_no_answer(error)}"
    return "" if is_it else f"another server answers at {url}"
