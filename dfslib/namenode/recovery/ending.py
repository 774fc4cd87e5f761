"""Why the process that has the metadata ends or starts again: it is out of date, damaged, or cannot be written."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from dfslib.errors import InputOutput
from dfslib.namenode.cluster import Cluster, State
from dfslib.namenode.metadata.engine import MetadataEngine
from dfslib.namenode.recovery.gate import Gate
from dfslib.namenode.recovery.restoring import mark
from dfslib.runtime.logs import event
from dfslib.runtime.serving import RestartProcess

log = logging.getLogger("dfs.checkpoint")


class Ending:
    def __init__(self, engine: MetadataEngine, gate: Gate, cluster: Cluster, folder: Path) -> None:
        """`folder` is the metadata's."""
        self._engine = engine
        self._gate = gate
        self._cluster = cluster
        self._folder = folder
        self._given_up = asyncio.Event()
        self._failed = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._error: BaseException | None = None
        """What the process is to end with."""

    @property
    def has_begun(self) -> bool:
        """Whether this metadata was given up: nothing is decided about it any more."""
        return self._given_up.is_set()

    def outdated(self, detail: str) -> None:
        """This metadata must not be served any more."""
        self._cluster.state, self._cluster.detail = State.WAITING, detail
        self._given_up.set()

    def cannot_open(self, error: BaseException) -> None:
        """It was checked first, and is not to be opened after all: the process ends, as at any other start."""
        self._error = error
        self._given_up.set()

    def cannot_commit(self, reason: str) -> None:
        """The store's disk has failed: the process is to end, and who comes next finds out what the disk has. From any
        thread."""
        self._error = InputOutput(
            f"the metadata cannot be written: {reason}. Look at the disk, and start the namenode again",
            str(self._folder),
        )
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._failed.set)

    async def wait(self) -> None:
        """Return never; where this metadata must not be served any more, raise RestartProcess, and what kept it from
        being opened, where it was checked first. Raises InputOutput where nothing can be committed any more.

        What the process has in memory is out of date as well. The store is set aside and filled anew at the start, so
        that all that was acknowledged until the end is in the file.
        """
        self._loop = asyncio.get_running_loop()
        if self._error is not None:
            raise self._error
        failed = asyncio.create_task(self._failed.wait(), name="failed")
        outdated = asyncio.create_task(self._given_up.wait(), name="outdated")
        damaged = asyncio.create_task(self._gate.damaged(), name="damaged")
        try:
            await asyncio.wait({failed, outdated, damaged}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in (failed, outdated, damaged):
                task.cancel()
        if self._error is not None:
            raise self._error
        if damaged.done():
            self._cluster.state = State.WAITING
            self._cluster.detail = f"the metadata is damaged, and is restored: {damaged.result()}"
            raise RestartProcess(self._cluster.detail)
        detail = self._cluster.detail
        log.critical(event("metadata is out of date", reason=detail, action="the namenode starts again"))
        await mark(self._engine, self._cluster.id, set_aside=True)
        raise RestartProcess(detail)
