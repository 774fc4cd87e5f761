"""Calls the listeners of `MetadataEngine.watch`, once per commit and before any reader sees that commit."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from dfslib.runtime.executor import Executor
from dfslib.tree.transactions.engine import Watch, Writes

log = logging.getLogger("dfs.metadata")


class Watchers:
    def __init__(self, executor: Executor) -> None:
        self._listeners: list[Watch] = []
        self._lock = executor.lock()
        self._pending: tuple[int, Sequence[tuple[object, Writes]]] | None = None

    def add(self, listener: Watch) -> None:
        self._listeners.append(listener)

    def prepare(self, number: int, transactions: Sequence[tuple[object, Writes]]) -> None:
        """Remember the transactions of a commit that is about to be applied."""
        self._pending = number, transactions

    def before_reading(self, number: int) -> None:
        """Call the listeners from a reader's thread if they have not been given the commit that it reads yet.

        A reader may see a commit long before the commit thread runs again.
        """
        if (pending := self._pending) is not None and pending[0] == number:
            self._call_listeners(number)

    def notify(self, number: int) -> None:
        """Call the listeners with this commit, unless that has been done. One that fails does not affect the others."""
        self._call_listeners(number)

    def _call_listeners(self, number: int) -> None:
        with self._lock:
            pending = self._pending
            if pending is None or pending[0] != number:
                return
            for listener in self._listeners:
                try:
                    listener(pending[1])
                except Exception:
                    log.exception("a commit listener failed at commit %d", number)
            self._pending = None
