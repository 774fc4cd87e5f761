"""Caches the open block files that local datanodes pass to this mount, and runs disk reads in threads."""

from __future__ import annotations

import asyncio
import os
import stat
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from dfslib.errors import DfsError, InputOutput
from dfslib.model import BlockId, NodeId
from dfslib.peer.shortcircuit.local_datanodes import LocalDatanodes
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import OpenBlock

_OPEN_MAX: Final = 256
"""Well below a process's default limit of 1,024 open files."""
_UNUSED_S: Final = 5.0
"""A file is closed after this long without a read. Until then, a deleted block still uses disk space."""
_DISCOVER_S: Final = 5.0
"""How often to look for newly started datanodes."""
_THREADS: Final = 8
"""The limit on concurrent disk reads."""

T = TypeVar("T")


class LocalFile:
    def __init__(self, opened: OpenBlock, node: NodeId, now_s: float) -> None:
        """Wrap a block file received from the datanode `node`."""
        self.opened = opened
        self.node = node
        self.used_s = now_s
        self.threads = 0
        """The number of threads that are using the file."""
        self.is_kept = True
        self.ahead = 0, 0
        """The range most recently read ahead."""
        self.next: int | None = None
        """The end of the last small read."""
        self.window = 0
        """The read-ahead window for small reads, in bytes. 0 while they are not sequential."""

    def release(self) -> None:
        """Record that a thread has finished with the file."""
        self.threads -= 1
        self.close_if_unused()

    def close_if_unused(self) -> None:
        if not self.is_kept and not self.threads:
            self.opened.close()


Use = Callable[[LocalFile | None], None]
"""A callback that receives the block's file, or None if it is not available."""


class LocalFiles:
    """The open block files. Not thread-safe. `folders` hold the datanodes' sockets, and `monotonic` returns seconds."""

    def __init__(self, folders: Sequence[Path], monotonic: Callable[[], float], disk: Disk, executor: Executor) -> None:
        self._disk = disk
        self.neighbours: Final = LocalDatanodes(folders)
        self.neighbours.on_withdrawal(self._withdrawn)
        self._monotonic = monotonic
        self._files: OrderedDict[BlockId, LocalFile] = OrderedDict()
        """Least recently used first."""
        self._pending: dict[BlockId, list[Use]] = {}
        self._unwanted: set[BlockId] = set()
        """Blocks that were withdrawn while their request was pending."""
        self._pool = executor.pool(_THREADS, "local disk")
        self._done: deque[tuple[LocalFile, Callable[[Any], None], Any]] = deque()
        """Results from the threads, waiting for the event loop."""
        self._is_woken = False
        self._discover_s = monotonic()

    def find(self, block: BlockId) -> LocalFile | None:
        """Return the block's file if it is open."""
        file = self._files.get(block)
        if file is not None:
            file.used_s = self._monotonic()
            self._files.move_to_end(block)
        return file

    def get(self, block: BlockId, holders: Sequence[NodeId], use: Use) -> None:
        """Open the block's file if necessary and pass it to `use`, once, possibly before this returns."""
        if (file := self.find(block)) is not None:
            use(file)
        elif (asked := self._pending.get(block)) is not None:
            asked.append(use)
        elif (node := self.neighbours.nearest(holders)) is not None:
            self._pending[block] = [use]
            self.neighbours.ask(node, block, partial(self._received, block, node))
        else:
            use(None)

    def _received(self, block: BlockId, node: NodeId, descriptor: int | DfsError) -> None:
        if isinstance(descriptor, int):
            opening = asyncio.get_running_loop().run_in_executor(self._pool, _open, block, descriptor, self._disk)
            opening.add_done_callback(partial(self._opened, block, node))
        else:
            self._deliver(block, None)

    def _opened(self, block: BlockId, node: NodeId, opening: asyncio.Future[OpenBlock | None]) -> None:
        opened = None if opening.cancelled() else opening.result()
        if opened is not None and (block in self._unwanted or self.neighbours.nearest([node]) is None):
            opened.close()
            opened = None
        if opened is None:
            self._deliver(block, None)
            return
        file = self._files[block] = LocalFile(opened, node, self._monotonic())
        if len(self._files) > _OPEN_MAX:
            self.drop(next(iter(self._files.values())))
        self._deliver(block, file)

    def _deliver(self, block: BlockId, file: LocalFile | None) -> None:
        self._unwanted.discard(block)
        for use in self._pending.pop(block, ()):
            use(file)

    def run(self, file: LocalFile, work: Callable[[], T], ended: Callable[[T | Exception], None]) -> None:
        """Run `work` in a thread, keeping the file open meanwhile.

        `ended` receives the result or the exception on the event loop. It is not called if the mount shuts down first.
        """
        file.threads += 1
        reading = self._pool.submit(self._work, asyncio.get_running_loop(), file, work, ended)
        reading.add_done_callback(lambda one: file.release() if one.cancelled() else None)

    def _work(
        self, loop: asyncio.AbstractEventLoop, file: LocalFile, work: Callable[[], T], ended: Callable[[Any], None]
    ) -> None:
        """Run `work` in this thread. Results are passed to the loop in batches, since a wake-up costs as much as a
        read.
        """
        try:
            result: T | Exception = work()
        except Exception as error:  # noqa: BLE001 - passed to `ended`
            result = error
        self._done.append((file, ended, result))
        if not self._is_woken:
            self._is_woken = True
            try:
                loop.call_soon_threadsafe(self._take_done)
            except RuntimeError:  # the loop is closed, so nothing else uses the files
                for one, _, _ in self._done:
                    one.release()

    def _take_done(self) -> None:
        self._is_woken = False
        while self._done:
            file, ended, result = self._done.popleft()
            file.release()
            ended(result)

    def drop(self, file: LocalFile) -> None:
        """Remove the file from the cache, and close it once no thread uses it."""
        if self._files.get(file.opened.block) is file:
            del self._files[file.opened.block]
        file.is_kept = False
        file.close_if_unused()

    def _withdrawn(self, node: NodeId, block: BlockId | None) -> None:
        """Drop withdrawn files. If `block` is None, an unmount of the volume may follow, which open files block."""
        if block is not None and block in self._pending:
            self._unwanted.add(block)
        for file in [file for one, file in self._files.items() if file.node == node and block in (one, None)]:
            self.drop(file)

    def tick(self) -> None:
        """Look for new datanodes, and close idle files."""
        now_s = self._monotonic()
        if now_s >= self._discover_s:
            self._discover_s = now_s + _DISCOVER_S
            self.neighbours.look()
        while self._files and (oldest := next(iter(self._files.values()))).used_s < now_s - _UNUSED_S:
            self.drop(oldest)

    def close(self) -> None:
        self.neighbours.close()
        for file in list(self._files.values()):
            self.drop(file)
        self._pool.shutdown(wait=False, cancel_futures=True)


def _open(block: BlockId, descriptor: int, disk: Disk) -> OpenBlock | None:
    """Open a block from its descriptor, or return None if it is unusable. Blocks on the disk."""
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            return None
        return OpenBlock(block, descriptor, disk)
    except (BadBlock, InputOutput, OSError):  # the datanode finds the fault itself when the read falls back to HTTP
        return None
