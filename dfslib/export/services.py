"""The components shared by a running exporter's request handlers. node.py creates and closes them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final, NamedTuple

from aiohttp import web

from dfslib.errors import ExporterAway, NotFound, ReadOnly
from dfslib.export.changes import Changes
from dfslib.export.deduplication import Deduplicator
from dfslib.export.fences import Fences
from dfslib.export.folder import Folder
from dfslib.export.locks import Clients
from dfslib.export.readers import Readers
from dfslib.export.reading import FileReader
from dfslib.export.watches import Watches
from dfslib.model import User
from dfslib.peer.enrolment.trust import Trust
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor


class Export(NamedTuple):
    """An exported folder and its `path` in the DFS tree. `changes` is None if it is read-only."""

    path: bytes
    folder: Folder
    changes: Changes | None = None

    def name_of(self, request: str, user: User | None) -> str:
        """Return the deduplication key for a request ID, scoped to the user and the export."""
        return f"{request} {user} {self.path!r}" if request else ""

    def require_changes(self) -> Changes:
        """Return the object that applies changes to this export. Raises ReadOnly if it is read-only."""
        if self.changes is None:
            raise ReadOnly("this folder is exported read-only from another machine")
        return self.changes


class Uploads:
    """State shared by all uploads to an exporter."""

    def __init__(self, disk: Disk, executor: Executor) -> None:
        self.disk: Final = disk
        self.executor: Final = executor
        self.appending: Final = executor.lock()
        """Serializes appends, so that those of different clients never interleave."""
        self.publishing: Final = executor.lock()
        """Serializes the final check and rename, so that only one of several conditional uploads succeeds."""


@dataclass(frozen=True)
class Services:
    exports: Sequence[Export]
    trust: Trust
    readers: Readers
    fences: Fences
    disk: Disk
    pool: ThreadPoolExecutor
    """Runs blocking disk I/O."""
    deduplicator: Deduplicator
    uploads: Uploads
    reading: FileReader
    clients: Clients
    watches: Watches
    new_name: Callable[[], str]
    """Returns an unpredictable string, for temporary file names and for multipart boundaries, which a file's content
    must not be able to match.
    """

    def export(self, ino: str) -> Export:
        """Return the export with this inode number. Raises NotFound, or ExporterAway until numbers are assigned."""
        for export in self.exports:
            if export.folder.ino and str(export.folder.ino) == ino:
                return export
        if not all(export.folder.ino for export in self.exports):
            raise ExporterAway("the exporter of this file is still starting: try again")
        raise NotFound("this exporter has no export with that inode number")


SERVICES: Final = web.AppKey("services", Services)
