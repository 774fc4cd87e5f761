"""Files of blocks that datanodes of this host give to this mount: asked for once, kept open while they are read."""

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
from dfslib.mount.shortcircuit.local_datanodes import Neighbours
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import OpenBlock

_OPEN_MAX: Final = 256
"""A process may have 1,024 files open without asking."""
_UNUSED_S: Final = 5.0
"""What was not read for so long is closed: a block that was deleted takes room on the disk until then."""
_LOOK_S: Final = 5.0
"""So often datanodes that were started since are looked for."""
_THREADS: Final = 8
"""Reads that wait for the disk at a time."""

T = TypeVar("T")


class LocalFile:
    def __init__(self, opened: OpenBlock, node: NodeId, now_s: float) -> None:
        """`node` has given it."""
        self.opened = opened
        self.node = node
        self.used_s = now_s
        self.threads = 0
        """That read from it."""
        self.is_kept = True
        self.ahead = 0, 0
        """What the disk was last asked to have ready."""
        self.next: int | None = None
        """Where the last small read has ended."""
        self.window = 0
        """How much is read ahead of those; 0 while they are all over the file."""

    def leave(self) -> None:
        """A thread has read."""
        self.threads -= 1
        self.close_if_unused()

    def close_if_unused(self) -> None:
        if not self.is_kept and not self.threads:
            self.opened.close()


Use = Callable[[LocalFile | None], None]
"""Is called with the file, or with None where there is none to be had."""


class LocalFiles:
    """`folders`: where datanodes of this host have their sockets. `monotonic`: seconds. For one event loop."""

    def __init__(self, folders: Sequence[Path], monotonic: Callable[[], float], disk: Disk, executor: Executor) -> None:
        self._disk = disk
        self.neighbours: Final = Neighbours(folders)
        self.neighbours.on_withdrawal(self._withdrawn)
        self._monotonic = monotonic
        self._files: OrderedDict[BlockId, LocalFile] = OrderedDict()
        """The one used last at the end."""
        self._asked: dict[BlockId, list[Use]] = {}
        self._unwanted: set[BlockId] = set()
        """Those of `_asked` that were withdrawn meanwhile."""
        self._pool = executor.pool(_THREADS, "local disk")
        self._done: deque[tuple[LocalFile, Callable[[Any], None], Any]] = deque()
        """By threads."""
        self._is_woken = False
        self._look_s = monotonic()

    def find(self, block: BlockId) -> LocalFile | None:
        """Where it is open."""
        file = self._files.get(block)
        if file is not None:
            file.used_s = self._monotonic()
            self._files.move_to_end(block)
        return file

    def get(self, block: BlockId, holders: Sequence[NodeId], use: Use) -> None:
        """`use` is called once, perhaps before this returns."""
        if (file := self.find(block)) is not None:
            use(file)
        elif (asked := self._asked.get(block)) is not None:
            asked.append(use)
        elif (node := self.neighbours.nearest(holders)) is not None:
            self._asked[block] = [use]
            self.neighbours.ask(node, block, partial(self._given, block, node))
        else:
            use(None)

    def _given(self, block: BlockId, node: NodeId, descriptor: int | DfsError) -> None:
        if isinstance(descriptor, int):
            opening = asyncio.get_running_loop().run_in_executor(self._pool, _open, block, descriptor, self._disk)
            opening.add_done_callback(partial(self._opened, block, node))
        else:
            self._tell(block, None)

    def _opened(self, block: BlockId, node: NodeId, opening: asyncio.Future[OpenBlock | None]) -> None:
        opened = None if opening.cancelled() else opening.result()
        if opened is not None and (block in self._unwanted or self.neighbours.nearest([node]) is None):
            opened.close()
            opened = None
        if opened is None:
            self._tell(block, None)
            return
        file = self._files[block] = LocalFile(opened, node, self._monotonic())
        if len(self._files) > _OPEN_MAX:
            self.drop(next(iter(self._files.values())))
        self._tell(block, file)

    def _tell(self, block: BlockId, file: LocalFile | None) -> None:
        self._unwanted.discard(block)
        for use in self._asked.pop(block, ()):
            use(file)

    def run(self, file: LocalFile, work: Callable[[], T], ended: Callable[[T | Exception], None]) -> None:
        """Do what waits for the disk. The file stays open for so long. `ended` is told what came of it, and what was
        raised; or nothing, where the mount ends."""
        file.threads += 1
        reading = self._pool.submit(self._work, asyncio.get_running_loop(), file, work, ended)
        reading.add_done_callback(lambda one: file.leave() if one.cancelled() else None)

    def _work(
        self, loop: asyncio.AbstractEventLoop, file: LocalFile, work: Callable[[], T], ended: Callable[[Any], None]
    ) -> None:
        """In a thread. The loop is woken once for all that has ended by then: that costs as much as a read."""
        try:
            result: T | Exception = work()
        except Exception as error:  # noqa: BLE001 - it is raised nowhere, but told
            result = error
        self._done.append((file, ended, result))
        if not self._is_woken:
            self._is_woken = True
            try:
                loop.call_soon_threadsafe(self._take_done)
            except RuntimeError:  # the loop is closed: nobody else has the files now
                for one, _, _ in self._done:
                    one.leave()

    def _take_done(self) -> None:
        self._is_woken = False
        while self._done:
            file, ended, result = self._done.popleft()
            file.leave()
            ended(result)

    def drop(self, file: LocalFile) -> None:
        """Read it no more; the next one who wants the block asks again."""
        if self._files.get(file.opened.block) is file:
            del self._files[file.opened.block]
        file.is_kept = False
        file.close_if_unused()

    def _withdrawn(self, node: NodeId, block: BlockId | None) -> None:
        """Where it is all of them, the volume may be about to be taken off, which open files would forbid."""
        if block is not None and block in self._asked:
            self._unwanted.add(block)
        for file in [file for one, file in self._files.items() if file.node == node and block in (one, None)]:
            self.drop(file)

    def tick(self) -> None:
        """Look for new datanodes, and close what is not read any more."""
        now_s = self._monotonic()
        if now_s >= self._look_s:
            self._look_s = now_s + _LOOK_S
            self.neighbours.look()
        while self._files and (oldest := next(iter(self._files.values()))).used_s < now_s - _UNUSED_S:
            self.drop(oldest)

    def close(self) -> None:
        self.neighbours.close()
        for file in list(self._files.values()):
            self.drop(file)
        self._pool.shutdown(wait=False, cancel_futures=True)


def _open(block: BlockId, descriptor: int, disk: Disk) -> OpenBlock | None:
    """None where it is not to be read from. Waits for the disk."""
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            return None
        return OpenBlock(block, descriptor, disk)
    except (BadBlock, InputOutput, OSError):  # the datanode, which is asked next over HTTP, finds that out itself
        return None
