"""The scrubber: periodically reads every block and metadata archive file to detect silent corruption.

A pass compares each block directory with the index, verifies its files with O_DIRECT, and then verifies the metadata
archive. Reads are spread over the period and run at the lowest I/O priority, and progress is saved on the volume. The
store quarantines and reports what the scrubber finds.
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
from dfslib.datanode.store.block_check import new_buffer
from dfslib.datanode.store.block_index import DIRECTORIES
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.metadata_files import MetadataFiles
from dfslib.errors import InputOutput, NotFound
from dfslib.model import BlockId, format_block
from dfslib.runtime.logs import event, traceback_of
from dfslib.runtime.pacing import Pace
from dfslib.runtime.ports import Ports
from dfslib.runtime.priority import lower_io_priority
from dfslib.transfer.block_file import BadBlock
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.scrub")

CURSOR_FILE: Final = "scrub.json"
"""The file in the volume's root that holds the `ScrubCursor`."""
_RATE_MIN: Final = 1 << 20
"""Bytes per second. A small volume is finished early, at a rate that disturbs nothing."""
_RATE_MAX: Final = 64 << 20
"""Half the throughput of an old disk. A pass that would need more overruns its period."""
_FILE_COST: Final = 64 << 10
"""The cost of opening a file and seeking to it, in bytes that could be read in that time."""
_SAVE_EVERY_S: Final = 60.0
"""The most work that is repeated after a crash."""
_RETRY_S: Final = 60.0


class ScrubCursor(msgspec.Struct, frozen=True):
    """The progress of the current pass: directories before `directory` are done, as are its blocks up to `after`.

    Times are Unix seconds. `finished_s` is the end of the last complete pass, or 0. `resting` is set between passes.
    """

    started_s: float
    finished_s: float = 0.0
    resting: bool = False
    directory: int = 0
    after: int = -1


@dataclass(frozen=True)
class ScrubTarget:
    """The stores to scrub, and the path of the cursor file."""

    store: BlockStore
    metadata: MetadataFiles
    cursor_path: Path


class _Stopped(Exception):
    """Raised in the scrubber's thread to interrupt a scrub when the datanode stops."""


class Scrubber:
    """Scrubs a volume in its own thread while `running` is entered. Tests call `run_once`."""

    def __init__(
        self,
        volume: ScrubTarget,
        every_s: float,
        metrics: Metrics,
        ports: Ports,
        *,
        on_finished: Callable[[], None] = lambda: None,
    ) -> None:
        """Create a scrubber that verifies the whole volume every `every_s` seconds.

        `on_finished` is called in the scrubber's thread after each complete scrub.
        """
        self._disk = ports.disk
        self._executor = ports.executor
        self._store: Final = volume.store
        self._metadata: Final = volume.metadata
        self._path: Final = volume.cursor_path
        self._every_s: Final = every_s
        self._metrics: Final = metrics
        self._on_finished = on_finished
        self._clock = ports.clock
        self._stop = ports.executor.event()
        self._pace = Pace(_RATE_MIN, ports.clock.monotonic_s)
        self._buffer: Final = new_buffer()
        self._cursor = self._load()
        self._saved_s = self._clock.monotonic_s()
        metrics.scrub_finished.set(self._cursor.finished_s)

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
        """Verify all blocks once per scrub period, until stopped."""
        lower_io_priority()
        try:
            while True:
                if self._cursor.resting:
                    # Wait at most one period, in case the clock was set back.
                    self._pause(min(self._every_s, self._cursor.started_s + self._every_s - self._now()))
                    self._cursor = ScrubCursor(self._now(), self._cursor.finished_s)
                try:
                    self.run_once()
                except _Stopped:
                    raise
                except Exception as error:
                    line = event("scrubbing failed", reason=repr(error), action="trying again")
                    log.exception(line, exc_info=traceback_of(error))
                    self._pause(_RETRY_S)
        except _Stopped:
            self._save()

    def run_once(self) -> None:
        """Verify the blocks that remain in this scrub cycle, resuming at the cursor.

        Raises _Stopped, and errors that prevent reading. Corruption is reported and not raised.
        """
        while self._cursor.directory < DIRECTORIES:
            self._set_rate()
            self._check_directory(self._cursor.directory)
            self._advance(self._cursor.directory + 1, -1)
        for file in self._metadata.all():
            self._check_metadata(file.name)
        self._cursor = ScrubCursor(self._cursor.started_s, self._now(), resting=True)
        self._save()
        self._metrics.scrub_finished.set(self._cursor.finished_s)
        usage = self._store.usage()
        log.info(event("scrub finished", blocks=usage.blocks, bytes=usage.used))
        self._on_finished()

    def _now(self) -> float:
        return self._clock.wall_ns() / 1e9

    def _set_rate(self) -> None:
        """Set the scrub's read rate so that it finishes within its period, subject to the minimum and maximum rates."""
        usage = self._store.usage()
        left_bytes = (usage.used + usage.blocks * _FILE_COST) * (1 - self._cursor.directory / DIRECTORIES)
        left_s = max(1e-3, self._cursor.started_s + self._every_s - self._now())
        self._pace.bytes_per_s = min(_RATE_MAX, max(_RATE_MIN, left_bytes / left_s))

    def _check_directory(self, number: int) -> None:
        for block in self._store.compare(number):
            if block > self._cursor.after:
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
            return  # deleted, or missing and already reported by the store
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
        self._cursor = replace(self._cursor, directory=directory, after=after)
        if self._clock.monotonic_s() - self._saved_s > _SAVE_EVERY_S:
            self._save()

    def _save(self) -> None:
        self._saved_s = self._clock.monotonic_s()
        try:
            self._disk.replace_file(self._path, msgspec.json.encode(self._cursor) + b"\n")
        except OSError as error:  # on a full disk, for example; losing the cursor only repeats work
            log.warning(event("cannot save the scrub cursor", path=self._path, reason=error))

    def _load(self) -> ScrubCursor:
        try:
            cursor = msgspec.json.decode(self._path.read_bytes(), type=ScrubCursor)
        except FileNotFoundError:
            return ScrubCursor(self._now())
        except (OSError, *UNDECODABLE) as error:
            log.warning(event("the scrub cursor cannot be read", path=self._path, reason=error, action="starting over"))
            return ScrubCursor(self._now())
        return replace(cursor, started_s=min(cursor.started_s, self._now()), directory=max(0, cursor.directory))
