"""Drops this mount's cached state of directories that are about to be delegated to another mount."""

from __future__ import annotations

import logging

from dfslib.errors import DfsError
from dfslib.model import InodeId
from dfslib.runtime.logs import event
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.tree import TreeCache
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.delegation")


class ForeignDelegations:
    def __init__(
        self,
        session: SessionClient,
        tree: TreeCache,
        files: OpenFiles,
        invalidations: Invalidations,
        kernel: KernelCache,
    ) -> None:
        self._session = session
        self._tree = tree
        self._files = files
        self._invalidations = invalidations
        self._kernel = kernel

    async def forget(self, recall: wire.Recall) -> None:
        """Drop everything cached about the directories and acknowledge the recall, or refuse it without delay."""
        is_forgotten = await self._forget(recall.directories)
        try:
            await self._session.ask(wire.GaveBack(recall.number, refused=not is_forgotten))
        except DfsError as error:  # the delegation is then not granted
            log.info(event("cannot acknowledge a directory recall", reason=error))

    async def _forget(self, directories: list[InodeId]) -> bool:
        if not all(map(self._kernel.can_forget_directory, directories)):
            return False
        self._files.states.names_changed_here()
        self._invalidations.recalled()
        for directory in directories:
            self._invalidations.changed_by_others(directory)
            self._files.states.attributes_changed(directory)
            self._tree.forget_names(directory)
            if not await self._kernel.forget_directory(directory):
                return False
        return True
