"""Polls how much space the followers have left for history, which every member of a group stores."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final

import aiohttp

from dfslib.namenode.replication.group.members import Members
from dfslib.runtime.logs import event
from dfslib.runtime.tls import ClientTls
from dfslib.wire import routes

log = logging.getLogger("dfs.group")

_EVERY_S: Final = 5.0
_TIMEOUT_S: Final = 1.0
"""Short, because the check of the leader's own disk waits for the answers."""


class FollowerDisks:
    def __init__(self, members: Members, tls: ClientTls, monotonic: Callable[[], float]) -> None:
        self._members = members
        self._tls = tls
        self._monotonic = monotonic
        self._due_s = float("-inf")
        self._steps: Mapping[str, int] = {}

    async def steps_left(self) -> Mapping[str, int]:
        """Return each follower's `own_disk.steps_left` by URL, and query them first if that is due.

        One that does not answer keeps its last figure, so that its return does not look like a disk that fills. That
        figure is at least 1, so that a stopped member does not prevent snapshots.
        """
        if self._monotonic() >= self._due_s:
            self._due_s = self._monotonic() + _EVERY_S
            urls = [one.url for one in self._members.status().namenodes if one.role != "leader"]
            last = {url: max(1, steps) for url, steps in self._steps.items() if url in urls}
            connector, timeout = aiohttp.TCPConnector(ssl=self._tls.for_aiohttp), aiohttp.ClientTimeout(_TIMEOUT_S)
            async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
                answers = await asyncio.gather(*(_query(session, url) for url in urls))
            self._steps = last | {url: steps for url, steps in zip(urls, answers, strict=True) if steps is not None}
        return self._steps


async def _query(session: aiohttp.ClientSession, url: str) -> int | None:
    try:
        async with session.get(f"{url.rstrip('/')}{routes.HEALTHZ}", allow_redirects=False) as answer:
            return max(0, int(answer.headers.get(routes.HEADER_HISTORY_SPACE, "")))
    except (aiohttp.ClientError, OSError, ValueError) as error:
        log.debug(event("cannot query a namenode's space for history", url=url, reason=error))
        return None
