"""Migrates the namenode's store to the current format: check for space, write a backup, commit the steps.

All steps and the new format number are one ordinary commit. So a crash leaves the old format or the new one, and the
other members of a group receive the migration through their log.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from dfslib.errors import NoSpace
from dfslib.migrations import steps_from
from dfslib.migrations.step import Step
from dfslib.namenode.replication.archive.shipper import WriteCheckpoint
from dfslib.namenode.store.checkpoint_format import Header
from dfslib.namenode.store.environment import DATA
from dfslib.namenode.store.failures import FULL_BYTES, free_bytes
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.tree.transactions.engine import MetadataEngine, Txn
from dfslib.version import FORMAT_VERSION

log = logging.getLogger("dfs.migration")


class Migration:
    def __init__(
        self,
        engine: MetadataEngine,
        folder: Path,
        write_checkpoint: WriteCheckpoint,
        disk: Disk,
        wall_ns: Callable[[], int],
    ) -> None:
        self._engine = engine
        self._folder = folder
        self._write_checkpoint = write_checkpoint
        self._disk = disk
        self._wall_ns = wall_ns

    async def run(self) -> None:
        """Migrate the store unless it has the current format. After DfsError, CheckFailed or OSError it may be run
        again."""
        record = self._engine.read(records.get_cluster)
        if record is None or record.format == FORMAT_VERSION:
            return
        steps = steps_from(record.format)
        log.info(event("migrating the metadata", format=record.format, to=FORMAT_VERSION))
        self._require_space(steps)
        backup = await self._back_up(record)
        log.warning(event("metadata backup written before the migration", path=backup))
        await self._engine.transact(partial(_convert, steps))
        log.warning(event("metadata migrated", format=FORMAT_VERSION, was=record.format))

    def _require_space(self, steps: Sequence[Step]) -> None:
        """Raise NoSpace unless the disk can hold the migration's growth and a backup, which is at most the store's
        size.
        """
        size_bytes = (self._folder / DATA).stat().st_size
        needed_bytes = FULL_BYTES + int(size_bytes * (1 + sum(step.growth for step in steps)))
        if free_bytes(self._folder, self._disk) < needed_bytes:
            raise NoSpace(f"the migration needs {(needed_bytes >> 20) + 1} MiB of free space", str(self._folder))

    async def _back_up(self, record: records.ClusterRecord) -> Path:
        """Write a backup of the store before the migration, for `dfs restore`, and return its path.

        The file gets its name only when it is complete. It replaces that of an earlier attempt, because the old release
        may have committed more since.
        """
        path = self._folder / f"format-{record.format}.backup"
        incomplete = path.with_suffix(".incomplete")
        about = Header("checkpoint", record.cluster_id, record.epoch, 0, 0, self._wall_ns())
        await self._write_checkpoint(about, incomplete)
        incomplete.replace(path)
        await asyncio.to_thread(self._disk.sync_directory, self._folder)
        return path


def _convert(steps: Sequence[Step], txn: Txn) -> None:
    record = records.get_cluster(txn)
    assert record is not None
    for step in steps:
        step.apply(txn)
    records.put_cluster(txn, replace(record, format=FORMAT_VERSION))
