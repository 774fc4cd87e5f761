"""Builds the metadata engine and its verifier."""

from __future__ import annotations

from typing import Final

from dfslib.namenode.recovery.startup.verifier import Verifier
from dfslib.namenode.replication.archive.stretches import describe
from dfslib.namenode.replication.group.arrivals import came_within_lease
from dfslib.namenode.replication.group.directory import remove_id
from dfslib.namenode.replication.group.leading import forget_other_leaders, giving_way
from dfslib.namenode.replication.group.leaving import leave_group, require_no_database
from dfslib.namenode.replication.log.shared import SharedCommitLog
from dfslib.namenode.store.checker import Checker
from dfslib.namenode.store.committer import Schema
from dfslib.namenode.store.crashes import Crashes
from dfslib.namenode.store.lmdb_engine import Leader, LmdbEngine
from dfslib.namenode.wiring.context import NodeContext
from dfslib.tree import records
from dfslib.version import FORMAT_VERSION


class Store:
    def __init__(self, context: NodeContext) -> None:
        """Lock the metadata's folder, and build the engine and its verifier.

        Raises Unavailable if another namenode has locked the metadata, and InputOutput or OSError on disk errors.
        """
        folder, ports, leadership = context.folder, context.ports, context.leadership
        self._context = context
        self.is_serving = False
        """Set once clients may get answers. From then on, reads need the leader lease."""
        leader = None
        if leadership is None:
            require_no_database(folder)
            leave_group(folder, ports)
        else:
            forget_other_leaders(folder)
            log = SharedCommitLog(leadership.shared, ports.executor)
            leader = Leader(log, self._may_read, giving_way(leadership.disk_watch, ports.executor))
        self.crashes: Final = Crashes(folder)
        crash = self.crashes.last_crash()
        schema = Schema(lambda txn: records.get_format(txn) == FORMAT_VERSION, describe)
        self.engine: Final = LmdbEngine(folder, ports, opened=False, leader=leader, schema=schema)
        checker = Checker(folder, self.engine.forget_dead_readers, self.engine.shared_with_child)
        self.verifier: Final = Verifier(folder, checker, crash, self.engine.open, ports, has_others=leader is not None)
        self.engine.on_damage = self.verifier.met
        if leadership is None:
            remove_id(folder, ports.disk)  # this process now holds the folder's lock
        else:
            leadership.on_engine(self.engine)

    def _may_read(self) -> bool:
        return not self.is_serving or came_within_lease() or self._context.may_answer()
