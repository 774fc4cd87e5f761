"""Runs the file transfers of one fsspec `get` or `put` in threads, if their order cannot matter."""

from __future__ import annotations

import unicodedata
from functools import partial
from typing import Final

from dfslib.client.parallel import Tally, Task, Workers
from dfslib.client.transfers import JOBS


class Transfers:
    """Collects transfers, and runs them at the end of a `with` block."""

    def __init__(self) -> None:
        self.tally: Final = Tally(None)
        """It is stopped when the caller is interrupted. A long transfer in a thread must check it."""
        self._tasks: list[tuple[Task, bool]] = []
        self._targets: set[str] = set()
        self._errors: list[Exception] = []

    def add(self, target: str, task: Task, *, in_thread: bool = True) -> None:
        """Add the transfer that writes `target`. Without `in_thread` the caller's thread runs it, so Ctrl-C ends it."""
        self._tasks.append((task, in_thread))
        self._targets.add(unicodedata.normalize("NFC", target).casefold())  # some disks ignore these differences

    def __enter__(self) -> Transfers:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is None:
            self._run()

    def _run(self) -> None:
        """Run the transfers. After an error, start no more, but finish those that have begun before raising it."""
        # A single file may be put at exit, when Python starts no more threads.
        is_parallel = len(self._targets) == len(self._tasks) > 1
        with Workers(JOBS, self.tally) as workers:
            for task, in_thread in self._tasks:
                if is_parallel and in_thread:
                    workers.submit(partial(self._attempt, task))
                else:
                    self._attempt(task)
        if self._errors:
            raise self._errors[0]

    def _attempt(self, task: Task) -> None:
        if not self._errors:
            try:
                task()
            except Exception as error:  # noqa: BLE001  `_run` raises it
                self._errors.append(error)
