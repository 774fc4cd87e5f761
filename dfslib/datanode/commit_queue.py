"""Group commit for small blocks.

One thread stores everything queued as one batch (store/block_writer.py), while the next batch accumulates. A lone block
is not delayed.
"""

from __future__ import annotations

import asyncio
import logging
import queue
from dataclasses import dataclass
from typing import Final

from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.block_writer import NewBlock, Stored, write_batch
from dfslib.errors import DfsError, InputOutput, Unavailable
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event, traceback_of

log = logging.getLogger("dfs.store")

SMALL_BYTES: Final = 256 << 10
"""Largest block for the queue. A full batch is then 16 MiB, which any disk writes in well under a second."""
_BATCH_BLOCKS: Final = 64


@dataclass(frozen=True)
class _Waiting:
    new: NewBlock
    data: bytes
    done: asyncio.Future[Stored]


class CommitQueue:
    """Batches writes of small blocks. Use it from the event loop that created it; `close` drains the queue."""

    def __init__(self, store: BlockStore, executor: Executor) -> None:
        self._store = store
        self._loop = asyncio.get_running_loop()
        self._queue: queue.SimpleQueue[_Waiting | None] = executor.queue()
        self._closed = False
        self._thread = executor.thread(self._run, "commit-queue", daemon=True)
        self._thread.start()

    async def store(self, new: NewBlock, data: bytes) -> Stored:
        """Queue a small block for the next batch and wait until it is stored. Raises the errors of `IncomingBlock`.

        If the caller is cancelled, the write is cancelled too, and the block does not become visible.
        """
        if self._closed:
            raise Unavailable("cannot store the block: the datanode is stopping")
        done: asyncio.Future[Stored] = self._loop.create_future()
        self._queue.put(_Waiting(new, data, done))
        return await done

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._queue.put(None)
            await asyncio.to_thread(self._thread.join)

    def _run(self) -> None:
        while True:
            batch = self._take()
            if not batch:
                return
            results: list[Stored | DfsError]
            try:
                results = list(write_batch(self._store, [(one.new, one.data) for one in batch]))
            except Exception as error:  # if this thread died, its callers would wait forever
                log.exception(event("storing blocks failed", reason=repr(error)), exc_info=traceback_of(error))
                results = [InputOutput(f"the block could not be stored: {error!r}") for _ in batch]
            # One wake-up of the event loop for the whole batch.
            self._loop.call_soon_threadsafe(_resolve, batch, results)

    def _take(self) -> list[_Waiting]:
        batch: list[_Waiting] = []
        while len(batch) < _BATCH_BLOCKS:
            try:
                waiting = self._queue.get(block=not batch)
            except queue.Empty:
                break
            if waiting is None:
                if batch:
                    self._queue.put(None)  # for the next round
                break
            batch.append(waiting)
        return batch


def _resolve(batch: list[_Waiting], results: list[Stored | DfsError]) -> None:
    for waiting, result in zip(batch, results, strict=True):
        if waiting.done.done():
            continue  # cancelled: the client disconnected
        if isinstance(result, Stored):
            waiting.done.set_result(result)
        else:
            waiting.done.set_exception(result)
