"""Ends or restarts the namenode when its metadata is outdated, damaged or cannot be written."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from dfslib.errors import InputOutput
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.namenode.recovery.restore.filling import mark
from dfslib.namenode.recovery.startup.gate import Gate
from dfslib.runtime.logs import event
from dfslib.runtime.serving import RestartProcess
from dfslib.tree.transactions.engine import MetadataEngine

log = logging.getLogger("dfs.checkpoint")


class Ending:
    def __init__(self, engine: MetadataEngine, gate: Gate, cluster: Cluster, folder: Path) -> None:
        self._engine = engine
        self._gate = gate
        self._cluster = cluster
        self._folder = folder
        self._given_up = asyncio.Event()
        self._failed = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._error: BaseException | None = None
        """The error that the process ends with."""

    @property
    def has_begun(self) -> bool:
        """Whether the process is about to end because its metadata is outdated or cannot be opened."""
        return self._given_up.is_set()

    def outdated(self, detail: str) -> None:
        """Stop serving this metadata, and have it restored after a restart."""
        self._cluster.state, self._cluster.detail = State.WAITING, detail
        self._given_up.set()

    def cannot_open(self, error: BaseException) -> None:
        """End the process because the store cannot be opened after its check."""
        self._error = error
        self._given_up.set()

    def cannot_commit(self, reason: str) -> None:
        """End the process because the disk has failed. The next start finds out what was written. Thread-safe."""
        self._error = InputOutput(
            f"the metadata cannot be written: {reason}. Check the disk, and start the namenode again",
            str(self._folder),
        )
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._failed.set)

    async def wait(self) -> None:
        """Wait until the process must end, and raise the reason.

        That is RestartProcess for outdated or damaged metadata, InputOutput if nothing can be committed any more, or
        the error given to `cannot_open`. A restart is needed because the state in memory is outdated too. The store is
        quarantined only at the next start, so that the quarantined file has everything that was acknowledged.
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
            self._cluster.detail = f"the metadata is damaged, and will be restored: {damaged.result()}"
            raise RestartProcess(self._cluster.detail)
        detail = self._cluster.detail
        log.critical(event("metadata is out of date", reason=detail, action="restarting"))
        await mark(self._engine, self._cluster.id, set_aside=True)
        raise RestartProcess(detail)
