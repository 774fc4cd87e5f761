"""Builds the metadata engine and its verifier."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dfslib.namenode.group.disk_watch import DiskWatch
from dfslib.namenode.group.leading import agreeing, giving_way
from dfslib.namenode.log.port import Deposed
from dfslib.namenode.namespace import records
from dfslib.namenode.parts.context import NodeContext
from dfslib.namenode.recovery.guard import Guard
from dfslib.namenode.store.checker import Checker
from dfslib.namenode.store.crashes import Crashes
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.version import FORMAT_VERSION


class Store:
    def __init__(
        self,
        context: NodeContext,
        disk_watch: DiskWatch | None,
        cannot_commit: Callable[[str], None],
        may_read: Callable[[], bool],
        when_copied: Callable[[int, Callable[[], object]], object],
        on_stored: Callable[[], None],
    ) -> None:
        """`cannot_commit` is called with the reason when the disk fails. `disk_watch` and `may_read` apply only in a
        group. `when_copied` and `on_stored` are passed to the engine.

        Raises Unavailable if another namenode has locked the metadata, and InputOutput or OSError on disk errors.
        """
        folder, ports, shared = context.folder, context.ports, context.shared
        self.crashes: Final = Crashes(folder)

        def failed(error: Exception) -> None:
            if not isinstance(error, Deposed):  # a deposed leader restarts by itself (group/member.py)
                cannot_commit(str(error))

        # The dependency is mutual: the verifier opens the engine, and the engine reports damage to the verifier.
        self.guard: Final = Guard(
            folder,
            Checker(folder, lambda: self.engine.forget_dead_readers(), lambda: self.engine.shared_with_child()),
            self.crashes.told(),
            lambda: self.engine.open(),
            ports,
            has_others=shared is not None,
        )
        self.engine: Final = LmdbEngine(
            folder,
            ports,
            opened=False,
            on_damage=self.guard.met,
            on_failed=failed,
            agree=None if shared is None else agreeing(shared, ports.executor),
            on_fixed=None if shared is None else shared.on_fixed,
            may_read=None if shared is None else may_read,
            give_way=None if disk_watch is None else giving_way(disk_watch, ports.executor),
            when_copied=when_copied,
            may_lag=lambda txn: records.get_format(txn) == FORMAT_VERSION,
            on_stored=on_stored,
        )
