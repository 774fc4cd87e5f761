"""Builds metadata recovery, the metadata archive, the standby log, backups and the event feed."""

from __future__ import annotations

from typing import Final

from dfslib.migrations.format_7_log import remove_old_log
from dfslib.namenode.api.events.feed import FOLDER as EVENTS
from dfslib.namenode.api.events.feed import Feed
from dfslib.namenode.operations.once import last_stamp
from dfslib.namenode.recovery.backup_files import FOLDER as BACKUPS
from dfslib.namenode.recovery.backup_files import BackupFiles
from dfslib.namenode.recovery.restore.safe_mode import COUNT_EVERY_S
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.recovery.startup.migration import Migration
from dfslib.namenode.recovery.startup.verifier import COPIES
from dfslib.namenode.replication.archive.cursor import FILE as ARCHIVED
from dfslib.namenode.replication.archive.cursor import ArchiveCursor
from dfslib.namenode.replication.archive.shipper import Shipper
from dfslib.namenode.replication.log.local import FOLDER as LOG
from dfslib.namenode.replication.log.port import Deposed
from dfslib.namenode.replication.standby.sender import Standby
from dfslib.namenode.replication.standby.stream import StandbyStream
from dfslib.namenode.wiring.context import NodeContext
from dfslib.namenode.wiring.peers import Peers
from dfslib.namenode.wiring.store import Store
from dfslib.tree import records
from dfslib.tree.approvals import get_generation


class Durability:
    def __init__(self, context: NodeContext, store: Store, peers: Peers) -> None:
        settings, folder, clock, shared = context.settings, context.folder, context.ports.clock, context.shared
        disk = context.ports.disk
        engine, registry = store.engine, peers.registry
        has_log_copy = context.log_copies != 0
        archive = ArchiveCursor(engine.tail, folder / LOG / ARCHIVED if shared is None else None, disk)
        self.feed: Final = Feed(engine, engine.tail, folder / EVENTS, context.ports)
        self.feed.resume()

        def is_newest() -> bool:
            """Return whether the shared log can be trusted to hold the latest commits.

            A Raft log is always trusted. If every member's directory was rolled back, the first datanode to register
            reveals that and the group stops serving.
            """
            return shared is not None and (shared.is_newest or not settings["DFS_LOG_URL"])

        self.recovery: Final = Recovery(
            peers.session,
            engine,
            engine.tail,
            store.verifier,
            registry,
            folder,
            context.ports,
            Migration(engine, folder, store.verifier.write_checkpoint, disk, clock.wall_ns).run,
            # An empty shared log means a new cluster, unless the operator has declared the log lost.
            new_cluster=settings["DFS_NEW_CLUSTER"] or (shared is not None and not settings["DFS_LOG_BEGIN_ANEW"]),
            has_others=shared is not None,
            is_newest=is_newest,
            has_log_copy=has_log_copy,
        )
        self.shipper: Final = Shipper(
            peers.session,
            engine,
            registry,
            self.recovery.cluster,
            archive,
            store.verifier.write_checkpoint,
            folder / COPIES,
            clock.wall_ns,
            clock.monotonic_s,
        )
        self.backups: Final = BackupFiles(folder / BACKUPS, self.shipper.about, store.verifier.write_counted)
        self.standby: Final = Standby(
            peers.session,
            lambda name, wake: StandbyStream(engine, engine.tail, archive, self.recovery.cluster.id, name, wake),
            registry,
            clock.monotonic_s,
            context.ports.chance,
            copies=context.log_copies,
        )

        def opened() -> None:
            context.stamps.advance_past(engine.read(lambda txn: last_stamp(txn, clock.wall_ns())))
            record = engine.read(records.get_cluster)
            assert record is not None
            remove_old_log(folder, disk)
            archive.opened(record.epoch)
            self.shipper.opened()
            peers.trust.readings.opened(engine.read(get_generation))
            self.feed.opened()
            self.standby.opened()
            if has_log_copy and archive.needed_after is None:
                self.standby.await_checkpoint(self.shipper.run_once)
            peers.clients.opened()

        def failed(error: Exception) -> None:
            if not isinstance(error, Deposed):  # a deposed leader restarts by itself (group/member.py)
                self.recovery.ending.cannot_commit(str(error))

        self.recovery.on_open.append(opened)
        engine.on_failed, engine.when_copied = failed, self.standby.when_copied
        context.jobs.add("events", self.feed.run_once, every_s=60)
        context.jobs.add("safe mode", self.recovery.safe_mode.run_once, every_s=COUNT_EVERY_S)
        context.jobs.add("checkpoint", self.shipper.run_once, every_s=settings["DFS_CHECKPOINT_EVERY"])
