"""Keeps the receipts of files good that are open for long: by these a mount opens them again at another namenode."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from dfslib.errors import DfsError
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")

_RECEIPT_S: Final = 24 * 3600.0
"""Receipts are good for a week: so the namenode may be away for days, and what is open here stays open."""
_RECEIPTS_AT_ONCE: Final = 64
"""Whoever asks has other things to do, too."""


async def renew_some(session: SessionClient, files: Iterable[File], monotonic: Callable[[], float]) -> None:
    """`monotonic`: seconds."""
    old_s = monotonic() - _RECEIPT_S
    for file in list(islice((file for file in files if file.receipt and file.receipt_s < old_s), _RECEIPTS_AT_ONCE)):
        file.receipt_s = monotonic()  # where it fails, it is tried again as late
        try:
            answer = await session.call(wire.GetAttr(file.ino))
        except DfsError as error:
            log.info(event("no new receipt", inode=file.ino, reason=error))
            continue
        assert isinstance(answer, wire.Attributes)
        file.keep_receipt(answer.receipt, monotonic())
