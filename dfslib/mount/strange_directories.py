"""Directories that are going to be another mount's alone: this one forgets them first."""

from __future__ import annotations

import logging

from dfslib.errors import DfsError
from dfslib.mount.invalidations import Invalidations
from dfslib.mount.kernel_cache import KernelCache
from dfslib.mount.known_tree import KnownTree
from dfslib.mount.open_files import OpenFiles
from dfslib.mount.session import SessionClient
from dfslib.runtime.logs import event
from dfslib.wire import session as wire

log = logging.getLogger("dfs.delegation")


class StrangeDirectories:
    def __init__(
        self,
        session: SessionClient,
        tree: KnownTree,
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
        """Say so when the kernel has, too. What programs are about to open there was there a moment ago."""
        self._files.states.names_changed_here()
        self._invalidations.recalled()
        for directory in recall.directories:
            self._invalidations.changed_by_others(directory)
            self._files.states.attributes_changed(directory)
            self._tree.forget_names(directory)
            if not await self._kernel.forget_directory(directory):
                return  # it is given to nobody
        try:
            await self._session.ask(wire.GaveBack(recall.number))
        except DfsError as error:  # then it is given to nobody
            log.info(event("directories not forgotten", reason=error))
