"""Builds the metadata engine and its verifier."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dfslib.namenode.recovery.startup.verifier import Verifier
from dfslib.namenode.replication.archive.stretches import describe
from dfslib.namenode.replication.group.disk_watch import DiskWatch
from dfslib.namenode.replication.group.leading import giving_way
from dfslib.namenode.replication.log.port import Deposed
from dfslib.namenode.replication.log.shared import SharedCommitLog
from dfslib.namenode.store.checker import Checker
from dfslib.namenode.store.committer import Schema
from dfslib.namenode.store.crashes import Crashes
from dfslib.namenode.store.lmdb_engine import Leader, LmdbEngine
from dfslib.namenode.wiring.context import NodeContext
from dfslib.tree import records
from dfslib.version import FORMAT_VERSION


class Store:
    def __init__(
        self,
        context: NodeContext,
        disk_watch: DiskWatch | None,
        cannot_commit: Callable[[str], None],
        may_read: Callable[[], bool],
        when_copied: Callable[[int, Callable[[], object]], object],
    ) -> None:
        """Build the metadata engine and its verifier.

        `cannot_commit` is called with the reason when the disk fails. `disk_watch` and `may_read` apply only in a
        group. `when_copied` gets a commit's number and a callback, and calls that once the standby log has the commit.

        Raises Unavailable if another namenode has locked the metadata, and InputOutput or OSError on disk errors.
        """
        folder, ports, shared = context.folder, context.ports, context.shared
        self.crashes: Final = Crashes(folder)

        def failed(error: Exception) -> None:
            if not isinstance(error, Deposed):  # a deposed leader restarts by itself (group/member.py)
                cannot_commit(str(error))

        leader = None
        if shared is not None and disk_watch is not None:
            leader = Leader(SharedCommitLog(shared, ports.executor), may_read, giving_way(disk_watch, ports.executor))
        # The dependency is mutual: the verifier opens the engine, and the engine reports damage to the verifier.
        self.verifier: Final = Verifier(
            folder,
            Checker(folder, lambda: self.engine.forget_dead_readers(), lambda: self.engine.shared_with_child()),
            self.crashes.last_crash(),
            lambda: self.engine.open(),
            ports,
            has_others=shared is not None,
        )
        self.engine: Final = LmdbEngine(
            folder,
            ports,
            opened=False,
            on_damage=self.verifier.met,
            on_failed=failed,
            leader=leader,
            schema=Schema(lambda txn: records.get_format(txn) == FORMAT_VERSION, describe),
            when_copied=when_copied,
        )
