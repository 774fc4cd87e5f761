"""The scrubber: reads every block and every copy of metadata once in a while, and finds what has gone bad unread.

A pass goes through the directories of blocks in turn, compares each with the index, checks its files, and then
checks the copies of the metadata. It spreads its reading over the period, in a thread that comes last at the
disk, and remembers durably how far it came. What becomes of what it finds is the store's and its listener's.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.datanode.metrics import Metrics
from dfslib.datanode.pacing import Pace
from dfslib.datanode.store.block_check import new_buffer
from dfslib.datanode.store.block_index import DIRECTORIES
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.metadata_files import MetadataFiles
from dfslib.errors import InputOutput, NotFound
from dfslib.model import BlockId, format_block
from dfslib.runtime.clocks import Clock
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event, traceback_of
from dfslib.runtime.priority import lower_io_priority
from dfslib.transfer.block_file import BadBlock
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.scrub")

CURSOR_FILE: Final = "scrub.json"
"""In a volume's root: its `ScrubCursor`."""
_RATE_MIN: Final = 1 << 20
"""Bytes a second: a small volume is checked soon, which disturbs nobody."""
_RATE_MAX: Final = 64 << 20
"""Half of what an old disk reads: a pass that cannot keep its period at that takes longer."""
_FILE_COST: Final = 64 << 10
"""Bytes that a disk could read in the time it takes to open a file and find its beginning."""
_SAVE_EVERY_S: Final = 60.0
"""So much work is repeated after a crash, at most."""
_RETRY_S: Final = 60.0


class ScrubCursor(msgspec.Struct, frozen=True):
    """How far the present pass has come: all of the directories before `directory`, and the blocks up to `after`
    in that one. Times in seconds since the epoch; `finished_s` is the last whole pass's end, or 0. `resting`: the
    pass that was begun has ended."""

    started_s: float
    finished_s: float = 0.0
    resting: bool = False
    directory: int = 0
    after: int = -1


@dataclass(frozen=True)
class Scrubbed:
    """What is scrubbed, and where the place is kept."""

    store: BlockStore
    metadata: MetadataFiles
    place: Path


class _Stopped(Exception):
    """The datanode stops."""


class Scrubber:
    """`running` has it work in a thread of its own; tests call `run_once`."""

    def __init__(
        self,
        volume: Scrubbed,
        every_s: float,
        metrics: Metrics,
        clock: Clock,
        disk: Disk,
        executor: Executor,
        *,
        on_finished: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_finished` is called after each whole pass, from the thread."""
        self._disk = disk
        self._executor = executor
        self._store: Final = volume.store
        self._metadata: Final = volume.metadata
        self._path: Final = volume.place
        self._every_s: Final = every_s
        self._metrics: Final = metrics
        self._on_finished = on_finished
        self._clock = clock
        self._stop = executor.event()
        self._pace = Pace(_RATE_MIN, clock.monotonic_s)
        self._buffer: Final = new_buffer()
        self._place = self._load()
        self._saved_s = self._clock.monotonic_s()
        metrics.scrub_finished.set(self._place.finished_s)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        thread = self._executor.thread(self.run_forever, "scrub", daemon=False)
        thread.start()
        try:
            yield
        finally:
            self._stop.set()
            await asyncio.to_thread(thread.join)

    def run_forever(self) -> None:
        """Pass after pass, each begun a period after the one before, until stopped."""
        lower_io_priority()
        try:
            while True:
                if self._place.resting:
                    # The clock may have been set back since: then the wait is a period, and no longer.
                    self._pause(min(self._every_s, self._place.started_s + self._every_s - self._now()))
                    self._place = ScrubCursor(self._now(), self._place.finished_s)
                try:
                    self.run_once()
                except _Stopped:
                    raise
                except Exception as error:
                    told = event("scrubbing failed", reason=repr(error), action="trying again")
                    log.exception(told, exc_info=traceback_of(error))
                    self._pause(_RETRY_S)
        except _Stopped:
            self._save()

    def run_once(self) -> None:
        """Finish the pass that was begun, from its place on. Raises _Stopped, and what stops the process from
        reading (not what is bad: that is found)."""
        while self._place.directory < DIRECTORIES:
            self._set_rate()
            self._check_directory(self._place.directory)
            self._advance(self._place.directory + 1, -1)
        for file in self._metadata.all():
            self._check_metadata(file.name)
        self._place = ScrubCursor(self._place.started_s, self._now(), resting=True)
        self._save()
        self._metrics.scrub_finished.set(self._place.finished_s)
        usage = self._store.usage()
        log.info(event("all blocks were checked", blocks=usage.blocks, bytes=usage.used))
        self._on_finished()

    def _now(self) -> float:
        return self._clock.wall_ns() / 1e9

    def _set_rate(self) -> None:
        """What is left of the volume, over what is left of the period."""
        usage = self._store.usage()
        left_bytes = (usage.used + usage.blocks * _FILE_COST) * (1 - self._place.directory / DIRECTORIES)
        left_s = max(1e-3, self._place.started_s + self._every_s - self._now())
        self._pace.bytes_per_s = min(_RATE_MAX, max(_RATE_MIN, left_bytes / left_s))

    def _check_directory(self, number: int) -> None:
        for block in self._store.compare(number):
            if block > self._place.after:
                self._check_block(block)
                self._advance(number, block)

    def _check_block(self, block: BlockId) -> None:
        self._pause(self._pace.delay_s(_FILE_COST))
        try:
            with self._store.checking(block, self._buffer) as check:
                while count := check.next():
                    self._metrics.scrubbed_bytes.inc(count)
                    self._pause(self._pace.delay_s(count))
        except NotFound:
            return  # deleted, or missed and told by the store
        except BadBlock:
            self._metrics.scrub_bad.inc()
        except InputOutput as error:  # the next pass tries again
            log.warning(event("block cannot be checked", block=format_block(block), reason=error))
            return
        self._metrics.scrubbed_blocks.inc()

    def _check_metadata(self, name: str) -> None:
        def paced(count: int) -> None:
            self._metrics.scrubbed_bytes.inc(count)
            self._pause(self._pace.delay_s(count))

        try:
            with self._metadata.opened(name) as opened:
                try:
                    opened.check(paced)
                finally:
                    opened.drop_cache()
        except NotFound:
            return
        except InputOutput:
            self._metrics.scrub_bad.inc()

    def _pause(self, seconds: float) -> None:
        if self._stop.wait(max(0.0, seconds)):
            raise _Stopped

    def _advance(self, directory: int, after: int) -> None:
        self._place = replace(self._place, directory=directory, after=after)
        if self._clock.monotonic_s() - self._saved_s > _SAVE_EVERY_S:
            self._save()

    def _save(self) -> None:
        self._saved_s = self._clock.monotonic_s()
        try:
            self._disk.replace_file(self._path, msgspec.json.encode(self._place) + b"\n")
        except OSError as error:  # a full disk: the place is only a convenience
            log.warning(event("the scrubber's place cannot be kept", path=self._path, reason=error))

    def _load(self) -> ScrubCursor:
        try:
            place = msgspec.json.decode(self._path.read_bytes(), type=ScrubCursor)
        except FileNotFoundError:
            return ScrubCursor(self._now())
        except (OSError, *UNDECODABLE) as error:
            log.warning(event("the scrubber's place cannot be read", path=self._path, reason=error, action="anew"))
            return ScrubCursor(self._now())
        return replace(place, started_s=min(place.started_s, self._now()), directory=max(0, place.directory))
