"""Blocks in quarantine are read again, and stored anew where they are whole.

A disk behind a network or a loose cable fails every read for a while, and has lost nothing. What is read meanwhile goes
into quarantine; where all datanodes share that disk's fate, every copy does.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Final, NamedTuple

from dfslib.datanode.store.block_store import BlockStore, SetAside
from dfslib.datanode.store.block_writer import write_anew
from dfslib.errors import DfsError
from dfslib.model import format_block
from dfslib.runtime.logs import event
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import OpenBlock

log = logging.getLogger("dfs.store")

LOOK_EVERY_S: Final = 10.0
"""How often `run_once` is called."""


class _Turn(NamedTuple):
    since_s: float
    due_s: float


class SecondLook:
    """The wait for a file's next look is as long as all before it: what is damaged costs a failing disk few reads."""

    def __init__(
        self, store: BlockStore, pool: ThreadPoolExecutor, monotonic: Callable[[], float], on_back: Callable[[], None]
    ) -> None:
        """`monotonic`: seconds. `on_back` is called when a block is here again."""
        self._store = store
        self._pool = pool
        self._monotonic = monotonic
        self._on_back = on_back
        self._turns: dict[SetAside, _Turn] = {}

    async def run_once(self) -> None:
        """Look at those whose turn it is, one after the other."""
        now_s = self._monotonic()
        while self._store.set_aside:
            self._turns[self._store.set_aside.popleft()] = _Turn(now_s, now_s + LOOK_EVERY_S)
        for file, turn in list(self._turns.items()):
            if turn.due_s > now_s:
                continue
            if await asyncio.get_running_loop().run_in_executor(self._pool, self._look_at, file):
                del self._turns[file]
            else:
                self._turns[file] = turn._replace(due_s=now_s + (now_s - turn.since_s))

    def _look_at(self, file: SetAside) -> bool:
        """Whether it needs no other look."""
        store, block = self._store, file.block
        if block in store:  # from another datanode
            return True
        try:
            with store.writing(block) as intent, closing(OpenBlock(block, file.path, store.disk)) as opened:
                opened.check(0, opened.size)
                write_anew(store, opened, intent)
            log.warning(event("block from the quarantine is whole", block=format_block(block), action="stored anew"))
            self._on_back()
            if file.path != store.path(block):
                file.path.unlink()
        except FileNotFoundError:
            return True  # a person has removed it
        except (BadBlock, DfsError, OSError) as error:
            log.debug(event("block stays in quarantine", block=format_block(block), reason=error))
            return False
        return True
