"""Checks with the namenode that the token for which a URL was signed has not been revoked or expired."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from dfslib.errors import AccessDenied, DfsError
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.export")

_FRESH_S: Final = 1.0
_TIMEOUT_S: Final = 2.0
_OUTAGE_S: Final = 10.0
"""Exports stay usable while the namenode does not answer. It is then asked only this often, so that few wait for it."""


class Readers:
    """`check` takes a reader's alias (namenode/access/aliases.py), and raises AccessDenied or Unavailable."""

    def __init__(self, check: Callable[[bytes], Awaitable[None]], monotonic: Callable[[], float]) -> None:
        self._check = check
        self._monotonic = monotonic
        self._valid_until_s: dict[bytes, float] = {}

    async def require(self, alias: bytes) -> None:
        """Raise AccessDenied if the reader's token has ended. An empty alias is the cluster itself."""
        if not alias or self._monotonic() < self._valid_until_s.get(alias, float("-inf")):
            return
        valid_s = _FRESH_S
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                await self._check(alias)
        except AccessDenied:
            raise
        except (DfsError, TimeoutError) as error:
            log.debug(event("cannot check a token", reason=repr(error)))  # the heartbeat reports the outage
            valid_s = _OUTAGE_S
        self._remember(alias, valid_s)

    def _remember(self, alias: bytes, valid_s: float) -> None:
        now_s = self._monotonic()
        self._valid_until_s = {one: until_s for one, until_s in self._valid_until_s.items() if until_s > now_s}
        self._valid_until_s[alias] = now_s + valid_s

    async def until_ended(self, alias: bytes) -> None:
        """Wait until the reader's token has ended."""
        with suppress(AccessDenied):
            while True:
                await asyncio.sleep(_FRESH_S)
                await self.require(alias)
