"""Renews the reclaim tokens of long-open files. A mount needs them to reopen its files at another namenode."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from dfslib.errors import DfsError
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")

_RENEW_AFTER_S: Final = 24 * 3600.0
"""Tokens are valid for a week, so open files survive a namenode outage of several days."""
_RENEWALS_MAX: Final = 64
"""The limit per call, so that the caller's other periodic work is not delayed."""


async def renew_some(session: SessionClient, files: Iterable[File], monotonic: Callable[[], float]) -> None:
    """Renew some of the tokens that are older than a day."""
    old_s = monotonic() - _RENEW_AFTER_S
    for file in list(islice((file for file in files if file.receipt and file.receipt_s < old_s), _RENEWALS_MAX)):
        file.receipt_s = monotonic()  # a failed renewal is retried a day later
        try:
            answer = await session.call(wire.GetAttr(file.ino))
        except DfsError as error:
            log.info(event("cannot renew a reclaim token", inode=file.ino, reason=error))
            continue
        assert isinstance(answer, wire.Attributes)
        file.keep_receipt(answer.receipt, monotonic())
