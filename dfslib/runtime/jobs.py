"""Periodic background work. A job is a coroutine function that does one round and returns."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from dfslib.errors import Unavailable
from dfslib.runtime.logs import event, traceback_of
from dfslib.runtime.tasks import Tasks, staying_cancelled

log = logging.getLogger("dfs.tasks")


class _Job(NamedTuple):
    run_once: Callable[[], Awaitable[object]]
    every_s: float


class Jobs:
    """Runs the periodic jobs of a process, each in its own task, so that a slow one delays no other.

    The rounds of one job never overlap. A failed round is logged, and the job runs again after its usual pause.
    """

    def __init__(self) -> None:
        self._jobs: dict[str, _Job] = {}

    def add(self, name: str, run_once: Callable[[], Awaitable[object]], every_s: float) -> None:
        """Add a job, before `start`. It pauses for `every_s` before each round, including the first."""
        if name in self._jobs:
            raise ValueError(f"there is already a job named {name!r}")
        self._jobs[name] = _Job(run_once, every_s)

    def start(self, tasks: Tasks, may_run: Callable[[], bool] = lambda: True) -> None:
        """Run the jobs until `tasks` is closed, which cancels and awaits them. Rounds are skipped unless `may_run`."""
        for name, job in self._jobs.items():
            tasks.spawn(_repeat(name, job, may_run), name)

    async def run_once(self, name: str) -> object:
        """Run one round of a job that was not started, and return its result or raise its error. For tests."""
        return await self._jobs[name].run_once()


async def _repeat(name: str, job: _Job, may_run: Callable[[], bool]) -> None:
    last_error = ""
    while True:
        await asyncio.sleep(job.every_s)
        try:
            if may_run():
                with staying_cancelled():
                    await job.run_once()
        except Exception as error:
            if last_error != repr(error):  # an error that repeats is logged once
                # Unavailable is transient: another namenode may be the leader, or datanodes are down.
                level = logging.WARNING if isinstance(error, Unavailable) else logging.ERROR
                line = event("background round failed", what=name, reason=repr(error), again_in_s=job.every_s)
                log.log(level, line, exc_info=traceback_of(error))
            last_error = repr(error)
        else:
            last_error = ""
