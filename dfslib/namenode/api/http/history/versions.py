"""Looks up a client's path in snapshots, with that client's permissions."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import AccessDenied, Exported, NotADirectory, NotFound, TooManySymlinks
from dfslib.model import Attr, InodeId, is_in_snapshot
from dfslib.namenode.history.snapshots import numbers, table
from dfslib.namenode.history.snapshots.locating import Locator, live_directories
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.namenode.operations.by_path.paths import ClientPath
from dfslib.namenode.operations.queries import FindUsable
from dfslib.tree.lookup import TreePath
from dfslib.tree.operations.places import ByPath, unfollowed
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import MetadataReader

_ABSENT: Final = (NotFound, NotADirectory, TooManySymlinks)


class Version(NamedTuple):
    """An entry in a snapshot, and the path below `.snapshots` at which the client can read it.

    `label` is the snapshot's NAME, or NAME@ID if the name means another snapshot for this entry.
    """

    snapshot: Snapshot
    label: bytes
    place: ByPath
    attr: Attr

    @property
    def ino(self) -> InodeId:
        """The number that the inode had in the live tree."""
        return numbers.split(self.attr.ino).ino


def by_names(names: Sequence[bytes]) -> ByPath:
    """Return a reference to the entry at a path, which does not follow a final symbolic link."""
    return ByPath(RequestPath(TreePath(names), b"/".join([b"", *names]).decode("utf-8", "replace") or "/"), unfollowed)


class Versions:
    """The versions of one request's path. Raises AccessDenied if the client may not reach that path, and Exported."""

    def __init__(self, engine: MetadataReader, path: ClientPath) -> None:
        self._engine = engine
        self._path = path
        self.names: Final = path.target.path.names
        self.live: Attr | None = None
        with suppress(*_ABSENT):
            self.live = path.look(FindUsable(by_names(self.names)))
        engine.read(partial(live_directories, names=self.names))  # refuses paths that have no versions

    def snapshot(self, label: bytes) -> Snapshot:
        """Return the snapshot with this name that contains the path. Raises NotFound."""
        return self._engine.read(lambda txn: Locator(txn, self.names).find(label))

    async def snapshot_at(self, time_ns: int) -> Snapshot:
        """Return the newest snapshot that was taken of this place by that time. Raises NotFound."""
        oldest = None
        for snapshot in reversed(self._engine.read(table.read_all)):
            if self._path_in(snapshot) is not None:
                if snapshot.created_ns <= time_ns:
                    return snapshot
                oldest = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(snapshot.created_ns // 10**9))
            await asyncio.sleep(0)
        raise NotFound(f"no snapshot is that old: the oldest is from {oldest}" if oldest else "there are no snapshots")

    def _path_in(self, snapshot: Snapshot, below: Sequence[bytes] = ()) -> list[bytes] | None:
        return self._engine.read(lambda txn: Locator(txn, [*self.names, *below]).path_in(snapshot))

    def find(self, snapshot: Snapshot, below: Sequence[bytes] = ()) -> Version | None:
        """Return the entry in a snapshot, or the one `below` it, or None if there is none. Raises AccessDenied."""
        if (names := self._path_in(snapshot, below)) is None:
            return None
        try:
            attr = self._path.look(FindUsable(by_names(names)))
        except (*_ABSENT, Exported):
            return None
        is_inside = is_in_snapshot(attr.ino) and numbers.split(attr.ino).slot == snapshot.slot  # or a link led out
        if not is_inside:
            return None
        label = self._engine.read(lambda txn: Locator(txn, [*self.names, *below]).label(snapshot))
        return Version(snapshot, label, by_names(names), attr)

    def get(self, snapshot: Snapshot) -> Version:
        """Return the entry in a snapshot. Raises NotFound, AccessDenied."""
        if (found := self.find(snapshot)) is None:
            raise NotFound(f"the snapshot {snapshot.name.decode()!r} does not have this path")
        return found

    def find_permitted(self, snapshot: Snapshot, below: Sequence[bytes] = ()) -> Version | None:
        """Like `find`, but an entry that the client may not reach counts as absent."""
        try:
            return self.find(snapshot, below)
        except AccessDenied:
            return None

    async def all(self) -> list[Version]:
        """Return the entry in every snapshot in which the client may reach it, oldest first."""
        found: list[Version] = []
        for snapshot in self._engine.read(table.read_all):
            if (version := self.find_permitted(snapshot)) is not None:
                found.append(version)
            await asyncio.sleep(0)
        return found
