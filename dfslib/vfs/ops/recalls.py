"""Applies the namenode's recalls to the lease table, open files, write-back and kernel, and confirms them."""

from __future__ import annotations

import logging
from collections.abc import Collection

from dfslib.errors import DfsError
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.writeback.metadata import MetadataWriteback
from dfslib.wire.leases import Level, Recall, Release

log = logging.getLogger("dfs.leases")


class Recalls:
    def __init__(
        self, session: SessionClient, leases: LeaseTable, files: OpenFiles, writeback: MetadataWriteback,
        kernel: KernelCache, tasks: Tasks,
    ) -> None:  # fmt: skip
        self._session = session
        self._leases = leases
        self._files = files
        self._writeback = writeback
        self._kernel = kernel
        self._tasks = tasks

    def handle(self, recall: Recall) -> None:
        if recall.to is Level.READ:
            self._tasks.spawn(self._writeback.release_directories(recall.directories), "release exclusive leases")
        elif recall.to is Level.NOTIFY:
            to_report = self._leases.recall(recall)
            if recall.number:
                self._tasks.spawn(self._release_read(recall.number, to_report), "release read leases")
        elif recall.directories:
            self._tasks.spawn(self._release_directories(recall), "drop directories")
        else:
            self._writeback.others_changed([*recall.inodes, *recall.contents])
            self._drop(recall)
            self._kernel.others_changed(recall)

    def _drop(self, recall: Recall) -> None:
        self._leases.recall(recall)
        for ino in (*recall.inodes, *recall.directories):
            self._files.states.attributes_changed(ino)
        for ino in recall.contents:
            self._files.states.content_changed(ino)

    async def _release_read(self, number: int, files: Collection[InodeId | None]) -> None:
        """Confirm a recall after reporting which of the files are open, so that they survive a removal."""
        await self._files.unreported.report(files)
        await self._confirm(Release(number=number))

    async def _release_directories(self, recall: Recall) -> None:
        """Drop everything cached about the directories and confirm the recall, or refuse it without delay."""
        if is_dropped := all(map(self._kernel.can_forget_directory, recall.directories)):
            self._files.states.names_changed_here()
            self._drop(recall)
        for directory in recall.directories:
            is_dropped = is_dropped and await self._kernel.forget_directory(directory)
        await self._confirm(Release(number=recall.number, refused=not is_dropped))

    async def _confirm(self, release: Release) -> None:
        try:
            await self._session.ask(release)
        except DfsError as error:  # the namenode waits only for a limited time
            log.info(event("cannot confirm a recall", reason=error))
