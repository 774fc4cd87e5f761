"""Blocks that a datanode of this host has, read from its disk: the way of most bytes where each host has a datanode.

A block never changes, so an open file of one is right however old it is; its checksums are compared here. Where
anything goes wrong the caller is told to read elsewhere, and the block is not tried here again for a while.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput
from dfslib.model import BlockId, NodeId, format_block
from dfslib.mount.shortcircuit.block_files import LocalFile, LocalFiles
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import OpenBlock
from dfslib.vfs.data.local import Found
from dfslib.vfs.data.parts import is_part
from dfslib.vfs.filesystem import Buffer
from dfslib.wire.session import Node

log = logging.getLogger("dfs.datanodes")

_LATE_S: Final = 1.0
"""A read that takes longer is done elsewhere, and so are all others until the disk has answered it."""
_AVOIDED_S: Final = 10.0
_AVOIDED_MAX: Final = 4096
_STEP_BYTES: Final = 4 << 20
_SMALL_BYTES: Final = 64 << 10
"""Of longer reads the kernel does some ahead, and `will_need` tells of what lies behind those."""
_WINDOW_FIRST: Final = 64 << 10
_WINDOW_MOST: Final = 1 << 20
_FOUND_MAX: Final = 256 << 10
"""To copy and check more takes longer than the way to a thread, of which several do it at a time."""
_BUFFER_BYTES: Final = _FOUND_MAX + (128 << 10)
"""With the rest of the first and the last slice."""


class Reading:
    """One read on its way."""

    def __init__(self, start: int, end: int, found: Found) -> None:
        self.start = start
        self.end = end
        self.is_late = False
        self.timer: asyncio.TimerHandle | None = None
        self._untold = [found]

    def work(self, opened: OpenBlock, end: int) -> Buffer | None:
        """What a thread does: what is to be told then."""
        return opened.read(min(self.start, end), end)

    def tell(self, data: Buffer | None) -> None:
        """Once, whichever thread is the first."""
        try:
            found = self._untold.pop()
        except IndexError:
            return
        found(data)

    async def cancel(self) -> None:
        self._untold.clear()


class Lending(Reading):
    """The thread tells itself."""

    def work(self, opened: OpenBlock, end: int) -> Buffer | None:
        if self.end <= end:
            opened.lend(self.start, self.end, self.tell)
        return None


class LocalBlocks:
    """`folders`: where datanodes of this host have their sockets. `monotonic`: seconds. For one event loop."""

    def __init__(self, folders: Sequence[Path], monotonic: Callable[[], float], disk: Disk, executor: Executor) -> None:
        self._files = LocalFiles(folders, monotonic, disk, executor)
        self.neighbours: Final = self._files.neighbours
        self._monotonic = monotonic
        self._avoided: OrderedDict[BlockId, float] = OrderedDict()
        """Until when they are read elsewhere."""
        self._late = 0
        self._buffer = memoryview(bytearray(_BUFFER_BYTES))

    def use(self, nodes: Sequence[Node]) -> None:
        """The datanodes that there are now, on any host."""
        self.neighbours.use(nodes)

    def tick(self) -> None:
        """To be called each second or so."""
        self._files.tick()

    def close(self) -> None:
        self._files.close()

    def has(self, block: BlockId, holders: Sequence[NodeId]) -> bool:
        """Whether it is worth a try. Nobody is given the file who may read a part of a block alone."""
        if self._late or is_part(block) or self.neighbours.nearest(holders) is None:
            return False
        return self._avoided.get(block, 0.0) <= self._monotonic()

    def find(self, block: BlockId, start: int, end: int) -> memoryview | None:
        """Bytes [start, end) of a block that it `has`, where they are in the kernel's memory. They are the caller's
        until he returns to the event loop."""
        file = self._files.find(block)
        if file is None or end > file.opened.size or end - start > _FOUND_MAX:
            return None
        self._read_on(file, start, end)
        try:
            return file.opened.look_in_memory(start, end, self._buffer)
        except BadBlock:
            return None  # `read` finds out

    def read(self, block: BlockId, start: int, end: int, holders: Sequence[NodeId], found: Found) -> Reading:
        """Bytes [start, end) of a block that it `has`, fewer where that ends. `found` is called later, and once."""
        reading = Reading(start, end, found)
        self._start(block, holders, reading)
        return reading

    def lend(self, block: BlockId, start: int, end: int, holders: Sequence[NodeId], found: Found) -> None:
        """As `read`, but the thread that has read calls `found`, while its core has the bytes in its cache. When that
        returns they are gone."""
        self._start(block, holders, Lending(start, end, found))

    def _start(self, block: BlockId, holders: Sequence[NodeId], reading: Reading) -> None:
        reading.timer = asyncio.get_running_loop().call_later(_LATE_S, self._is_late, reading)
        self._files.get(block, holders, partial(self._begin, block, reading))

    def _begin(self, block: BlockId, reading: Reading, file: LocalFile | None) -> None:
        if file is None:
            self._avoid(block)
            asyncio.get_running_loop().call_soon(self._end, reading, None)
        elif reading.is_late:
            self._end(reading, None)
        else:
            if file.next is None:
                self._read_on(file, reading.start, reading.end)
            work = partial(reading.work, file.opened, min(reading.end, file.opened.size))
            self._files.run(file, work, partial(self._ended, reading, file))

    def _is_late(self, reading: Reading) -> None:
        reading.is_late = True
        self._late += 1
        reading.tell(None)

    def _end(self, reading: Reading, data: Buffer | None) -> None:
        if reading.timer is not None:
            reading.timer.cancel()
        self._late -= reading.is_late
        reading.tell(data)

    def _ended(self, reading: Reading, file: LocalFile, found: Buffer | Exception | None) -> None:
        if not isinstance(found, Exception):
            self._end(reading, found)
            return
        block = file.opened.block
        if isinstance(found, BadBlock):
            self.neighbours.suspect(file.node, block, reading.start, reading.end)
        elif not isinstance(found, InputOutput):
            log.error(event("local read failed", block=format_block(block)), exc_info=found)
        self._files.drop(file)
        self._avoid(block)
        self._end(reading, None)

    def will_need(self, block: BlockId, start: int, end: int, holders: Sequence[NodeId]) -> None:
        """These bytes of a block that it `has` are going to be read soon."""
        self._files.get(block, holders, partial(self._expect, start, end))

    def _expect(self, start: int, end: int, file: LocalFile | None) -> None:
        if file is not None:
            self._read_ahead(file, start, end, _STEP_BYTES)

    def _read_on(self, file: LocalFile, start: int, end: int) -> None:
        """Small files that were written together lie in a block one behind the other, and are read in that order."""
        if end - start > _SMALL_BYTES:
            return
        if file.next in (start, None):
            file.window = min(max(_WINDOW_FIRST, 2 * file.window), _WINDOW_MOST)
            self._read_ahead(file, end, end + file.window, file.window // 2)
        else:
            file.window = 0
        file.next = end

    def _read_ahead(self, file: LocalFile, start: int, end: int, step: int) -> None:
        """In long steps, each of which costs a thread."""
        begun, until = file.ahead
        end = min(end, file.opened.size)
        if not begun <= start <= until:
            begun = until = start
        if end - until >= step or until < end == file.opened.size:
            file.ahead = begun, end
            self._files.run(file, partial(file.opened.will_need, until, end), lambda _: None)

    def _avoid(self, block: BlockId) -> None:
        self._avoided[block] = self._monotonic() + _AVOIDED_S
        self._avoided.move_to_end(block)
        if len(self._avoided) > _AVOIDED_MAX:
            self._avoided.popitem(last=False)
