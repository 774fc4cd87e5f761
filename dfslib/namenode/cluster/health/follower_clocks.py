"""Reads the clocks of the other namenodes of a group from the `Date` header of their `/healthz`."""

from __future__ import annotations

import asyncio
import logging
from email.utils import parsedate_to_datetime
from typing import Final

import aiohttp

from dfslib.namenode.cluster.health.facts import Skew
from dfslib.namenode.cluster.health.status import Namenodes
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tls import ClientTls
from dfslib.transfer.peer_session import open_peer_session
from dfslib.wire import routes

log = logging.getLogger("dfs.group")

_TIMEOUT: Final = aiohttp.ClientTimeout(total=2)


class FollowerClocks:
    def __init__(self, group: Namenodes, tls: ClientTls, clock: Clock) -> None:
        self._group = group
        self._tls = tls
        self._wall_ns = clock.wall_ns
        self.skews: list[Skew] = []

    async def run_once(self) -> None:
        urls = [one.url for one in self._group.status().namenodes if one.role != "leader"]
        if not urls:
            self.skews = []
            return
        async with open_peer_session(tls=self._tls) as session:
            found = await asyncio.gather(*(self._read(session, url) for url in urls))
        self.skews = [skew for skew in found if skew is not None]

    async def _read(self, session: aiohttp.ClientSession, url: str) -> Skew | None:
        """Return the clock skew of the namenode at `url`: the smallest that is consistent with its `Date` header.

        Return None if it does not answer. Absent members are reported by the group, not here.
        """
        sent_s = self._wall_ns() / 1e9
        try:
            async with session.get(url.rstrip("/") + routes.HEALTHZ, timeout=_TIMEOUT) as answer:
                date_s = parsedate_to_datetime(answer.headers.get("Date", "")).timestamp()
        except (aiohttp.ClientError, OSError, ValueError) as error:
            log.debug(event("cannot read a namenode's clock", url=url, reason=error))
            return None
        # The header is rounded down to a second.
        return Skew("namenode", url, max(0.0, date_s - self._wall_ns() / 1e9) + min(0.0, date_s + 1 - sent_s))
