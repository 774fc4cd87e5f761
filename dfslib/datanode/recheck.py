"""Recheck quarantined blocks and restore those that turn out to be intact.

A network disk or a loose cable can fail every read for a while without losing data. Blocks read during that time are
quarantined. If all datanodes share the fault, that includes every replica.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from typing import Final, NamedTuple

from dfslib.datanode.services import Services
from dfslib.datanode.store.block_store import QuarantinedFile
from dfslib.datanode.store.block_writer import rewrite_block
from dfslib.errors import DfsError
from dfslib.model import format_block
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import OpenBlock

log = logging.getLogger("dfs.store")

RECHECK_EVERY_S: Final = 10.0
"""How often `run_once` is called."""


class _Schedule(NamedTuple):
    since_s: float
    due_s: float


class QuarantineRecheck:
    """Rechecks quarantined files at doubling intervals, so that real damage costs a failing disk few reads."""

    def __init__(self, services: Services, clock: Clock) -> None:
        self._store = services.store
        self._pool = services.pool
        self._losses = services.losses
        self._monotonic = clock.monotonic_s
        self._schedules: dict[QuarantinedFile, _Schedule] = {}

    async def run_once(self) -> None:
        """Verify the quarantined files whose next check is due, one at a time, and restore the intact ones."""
        now_s = self._monotonic()
        while self._store.quarantined:
            self._schedules[self._store.quarantined.popleft()] = _Schedule(now_s, now_s + RECHECK_EVERY_S)
        for file, schedule in list(self._schedules.items()):
            if schedule.due_s > now_s:
                continue
            if await asyncio.get_running_loop().run_in_executor(self._pool, self._recheck, file):
                del self._schedules[file]
            else:
                self._schedules[file] = schedule._replace(due_s=now_s + (now_s - schedule.since_s))

    def _recheck(self, file: QuarantinedFile) -> bool:
        """Restore the block if its quarantined file is intact. Return False if it should be rechecked later."""
        store, block = self._store, file.block
        if block in store:  # already repaired from another datanode
            return True
        try:
            with store.writing(block) as intent, closing(OpenBlock(block, file.path, store.disk)) as opened:
                opened.check(0, opened.size)
                rewrite_block(store, opened, intent)
            log.warning(event("quarantined block is intact", block=format_block(block), action="restored"))
            self._losses.request_full_report()
            if file.path != store.path(block):
                file.path.unlink()
        except FileNotFoundError:
            return True  # removed by hand
        except (BadBlock, DfsError, OSError) as error:
            log.debug(event("block stays in quarantine", block=format_block(block), reason=error))
            return False
        return True
