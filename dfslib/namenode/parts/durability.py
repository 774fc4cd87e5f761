"""Builds metadata recovery, the metadata archive, the standby log, backups and the event feed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dfslib.namenode.events.feed import FOLDER as EVENTS
from dfslib.namenode.events.feed import Feed
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.standing import get_generation
from dfslib.namenode.operations.once import last_stamp
from dfslib.namenode.parts.context import NodeContext, PeriodicTask
from dfslib.namenode.parts.peers import Peers
from dfslib.namenode.parts.store import Store
from dfslib.namenode.recovery.backup_files import FOLDER as BACKUPS
from dfslib.namenode.recovery.backup_files import BackupFiles
from dfslib.namenode.recovery.guard import COPIES
from dfslib.namenode.recovery.journal import Journal
from dfslib.namenode.recovery.keeper import Keeper
from dfslib.namenode.recovery.migration import Migration
from dfslib.namenode.recovery.recent import FOLDER as RECENT
from dfslib.namenode.recovery.recent import Recent
from dfslib.namenode.recovery.safe_mode import COUNT_EVERY_S
from dfslib.namenode.recovery.shipper import Shipper
from dfslib.namenode.recovery.standby import SecondLog
from dfslib.namenode.store.checkpoint_format import commit_of
from dfslib.namenode.store.local_log import find_logged

_EVENTS_EVERY_S: Final = 60


class Durability:
    def __init__(self, context: NodeContext, store: Store, peers: Peers, on_open: Callable[[], None]) -> None:
        """`on_open` is called once the metadata is open, just before it is served."""
        settings, folder, clock, shared = context.settings, context.folder, context.ports.clock, context.shared
        disk, executor = context.ports.disk, context.ports.executor
        engine, registry = store.engine, peers.registry
        recent = Recent(folder / RECENT, disk, executor)
        has_log_copy = context.log_copies != 0
        self.sync_recent: Final[Callable[[], None]] = recent.sync if has_log_copy else lambda: None
        journal = Journal(clock.wall_ns, recent, executor)
        engine.journal(journal.committed)
        self.feed: Final = Feed(engine, folder / EVENTS, clock.monotonic_s, disk, executor)
        self.feed.resume()

        def after_open() -> None:
            context.stamps.advance_past(engine.read(lambda txn: last_stamp(txn, clock.wall_ns())))
            record = engine.read(records.get_cluster)
            assert record is not None
            journal.keep(record.cluster_id, record.epoch, record.format, engine.history)
            recent.make_good([commit_of(*logged) for logged in find_logged(folder, engine.history.head)])
            self.sync_recent()
            peers.trust.readings.opened(engine.read(get_generation))
            self.feed.opened()
            self.second_log.opened()
            if has_log_copy and recent.begins_with_gap():
                self.second_log.await_checkpoint(self.shipper.run_once)
            on_open()

        def is_newest() -> bool:
            """Return whether the shared log can be trusted to hold the latest commits.

            A Raft log is always trusted. If every member's directory was rolled back, the first datanode to register
            reveals that and the group stops serving.
            """
            return shared is not None and (shared.is_newest or not settings["DFS_LOG_URL"])

        self.keeper: Final = Keeper(
            peers.session,
            engine,
            store.guard,
            registry,
            folder,
            clock,
            context.ports.chance,
            disk,
            Migration(engine, folder, store.guard.write_checkpoint, disk, clock.wall_ns).run,
            # An empty shared log means a new cluster, unless the operator has declared the log lost.
            new_cluster=settings["DFS_NEW_CLUSTER"] or (shared is not None and not settings["DFS_LOG_BEGIN_ANEW"]),
            has_others=shared is not None,
            is_newest=is_newest,
            has_log_copy=has_log_copy,
            on_open=after_open,
        )
        self.shipper: Final = Shipper(
            peers.session,
            engine,
            registry,
            self.keeper.cluster,
            journal,
            store.guard.write_checkpoint,
            folder / COPIES,
            clock.wall_ns,
            clock.monotonic_s,
        )
        self.backups: Final = BackupFiles(folder / BACKUPS, self.shipper.about, store.guard.write_counted)
        self.second_log: Final = SecondLog(
            peers.session,
            recent,
            registry,
            lambda: self.keeper.cluster.epoch,
            clock.monotonic_s,
            context.ports.chance,
            executor,
            copies=context.log_copies,
        )
        self.periodic_tasks: Final = (
            PeriodicTask(self.feed.run_once, _EVENTS_EVERY_S, "events"),
            PeriodicTask(self.keeper.safe_mode.run_once, COUNT_EVERY_S, "safe mode"),
            PeriodicTask(self.shipper.run_once, settings["DFS_CHECKPOINT_EVERY"], "checkpoint"),
        )
