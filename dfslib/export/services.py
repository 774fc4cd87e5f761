"""What the handlers of a running exporter share. Made and ended by `node`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final, NamedTuple

from aiohttp import web

from dfslib.datanode.trust import Trust
from dfslib.errors import ExporterAway, NotFound, ReadOnly
from dfslib.export.changes import Changes
from dfslib.export.folder import Folder
from dfslib.export.locks import Clients
from dfslib.export.once import Once
from dfslib.export.reading import Reading
from dfslib.export.watches import Watches
from dfslib.model import User
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor


class Export(NamedTuple):
    """A folder, and where it is to be in the tree. `changes`: None where others only read."""

    path: bytes
    folder: Folder
    changes: Changes | None = None

    def name_of(self, request: str, user: User | None) -> str:
        """Of a change: what somebody else calls the same is another one."""
        return f"{request} {user} {self.path!r}" if request else ""

    def require_changes(self) -> Changes:
        """Raises ReadOnly."""
        if self.changes is None:
            raise ReadOnly("this lies on the disk of another machine, and is there to be read")
        return self.changes


class Uploads:
    """What all uploads to an exporter share."""

    def __init__(self, disk: Disk, executor: Executor) -> None:
        self.disk: Final = disk
        self.executor: Final = executor
        self.appending: Final = executor.lock()
        """Appends of several clients never overlap."""
        self.taking_names: Final = executor.lock()
        """Of several uploads on condition that a file is as it was, one succeeds."""


@dataclass(frozen=True)
class Services:
    exports: Sequence[Export]
    trust: Trust
    disk: Disk
    pool: ThreadPoolExecutor
    """For whatever waits for the disk."""
    once: Once
    uploads: Uploads
    reading: Reading
    clients: Clients
    watches: Watches
    new_name: Callable[[], str]
    """Makes what nobody can foresee: what stands between the parts of an answer, or a file could end its own part; and
    names of files that are not whole yet."""

    def export(self, ino: str) -> Export:
        """Raises NotFound, and ExporterAway until the namenode has told the numbers."""
        for export in self.exports:
            if export.folder.ino and str(export.folder.ino) == ino:
                return export
        if not all(export.folder.ino for export in self.exports):
            raise ExporterAway("the machine that has this file is starting")
        raise NotFound("nothing is exported under this number here")


SERVICES: Final = web.AppKey("services", Services)
