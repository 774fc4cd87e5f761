"""Evicts files from history: from the versions and the automatic snapshots together, since either would keep the data.

An evicted file keeps its name and attributes there, and reading it fails. So nothing that copies from history takes it
for deleted, or restores an older file in its place. Other snapshots lose nothing: their rows take over what they need.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import InodeId
from dfslib.namenode.history.snapshots import rows, shadows, table
from dfslib.namenode.history.snapshots.engine import change_tree
from dfslib.namenode.history.snapshots.rows import Row
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.namenode.history.space import losses
from dfslib.namenode.history.space.losses import Loss
from dfslib.tree import keys, records, versions
from dfslib.tree.transactions.engine import MetadataEngine, Txn

_WRITES_MAX: Final = 500
_FILES_MAX: Final = 50
_EXTENTS_MAX: Final = 24
"""Keys written and files visited per transaction, and extents taken out of a shadow at once: a few milliseconds."""
_PAGES_MAX: Final = 4


class _Progress(NamedTuple):
    """The number of files that a transaction has finished, and the versions whose data is still to be freed."""

    files: int
    evicted: list[InodeId]


async def evict_all(engine: MetadataEngine, files: Sequence[InodeId], now_ns: int) -> None:
    """Evict files, and free their data. `engine` must not be a `TreeEngine`, which refuses changes to shadows.

    After an interruption, the next measurement finds what is left.
    """
    while files:
        count, evicted = await engine.transact(partial(_evict_some, files[:_FILES_MAX], now_ns))
        files = files[count:]
        while evicted:
            evicted = await engine.transact(partial(change_tree, partial(_free_some, evicted)))


def _evict_some(files: Sequence[InodeId], now_ns: int, txn: Txn) -> _Progress:
    eviction = _Eviction(txn, now_ns)
    count = 0
    while count < len(files) and len(txn.writes) < _WRITES_MAX:
        count += eviction.advance(files[count])
    losses.record(txn, eviction.losses, now_ns)
    return _Progress(count, eviction.evicted)


def _free_some(evicted: list[InodeId], txn: Txn) -> list[InodeId]:
    """Free the data of evicted versions, unless they have been dropped meanwhile, and return those that are left."""
    left = list(evicted)
    while left and len(txn.writes) < _WRITES_MAX:
        if (version := versions.find(txn, left[-1])) is None or versions.free_evicted(txn, version, _PAGES_MAX):
            left.pop()
    return left


class _Eviction:
    """One transaction's work. It decides by the snapshots that exist now, not by those that were measured."""

    def __init__(self, txn: Txn, now_ns: int) -> None:
        self._txn = txn
        self._now_ns = now_ns
        self._snapshots = table.read_all(txn)
        self.evicted: Final[list[InodeId]] = []
        self.losses: Final[list[tuple[InodeId, Loss]]] = []

    def advance(self, ino: InodeId) -> bool:
        """Evict a file, and free some of its shadows. Return whether all of them are gone."""
        txn, key = self._txn, keys.inode(ino)
        version = versions.find(txn, ino)
        file = records.named_attr(txn, ino) if version is not None and version.owns_inode else None
        if version is None or file is None or version.bucket or not file.is_sealed:  # an open file frees nothing
            version = file = None
        saved = list(rows.scan(txn, key))
        doomed = self._doomed(ino, saved, has_version=version is not None)
        seen = [one for row in doomed for one in self._readers(row, ino)]
        made_ns = [one.superseded_ns or self._now_ns for one in seen]
        size = sum(records.named_attr(txn, row.shadow).allocated for row in doomed if row.shadow)
        for row in doomed:
            self._mark_incomplete(self._readers(row, ino), row.project)
        if version is not None and ino not in self.evicted:
            self.evicted.append(ino)
        if version is not None and file is not None and not version.is_evicted:
            versions.mark_evicted(txn, version)
            self.losses.append((file.project, Loss(max([version.time_ns, *made_ns]), 1, size + file.allocated)))
        elif seen:
            self.losses.append((saved[-1].project, Loss(max(made_ns), 1, size)))
        return self._free_shadows(key, self._mark_evicted(key, saved, doomed))

    def _readers(self, row: Row, ino: InodeId) -> list[Snapshot]:
        return [one for one in row.group.readers(self._snapshots) if ino <= one.last_inode]

    def _doomed(self, ino: InodeId, saved: Sequence[Row], *, has_version: bool) -> list[Row]:
        """Return the rows that only automatic snapshots see, and that need bytes which no other row will keep."""
        found, needs_bytes = [], has_version
        for row in reversed(saved):
            if not row.is_evicted and not all(one.is_automatic for one in self._readers(row, ino)):
                needs_bytes = False
                continue
            needs_bytes = needs_bytes or bool(row.shadow)
            if needs_bytes and row.value is not None and row.reach and not row.is_evicted:
                found.append(row)
        return found

    def _mark_incomplete(self, snapshots: Sequence[Snapshot], project: InodeId) -> None:
        for one in snapshots:
            if project not in one.incomplete:
                marked = self._snapshots[self._snapshots.index(one)] = replace(
                    one, incomplete=(*one.incomplete, project)
                )
                table.put(self._txn, marked)

    def _mark_evicted(self, key: bytes, saved: Sequence[Row], doomed: Sequence[Row]) -> list[Row]:
        """Return the rows after marking them. From then on they save only the bytes that an earlier row may need."""
        found, reach = [], 0
        for row in saved:
            if row.is_evicted or row in doomed:
                found.append(replace(row, is_evicted=True, reach=min(reach, row.reach)))
                if found[-1] != row:
                    rows.update(self._txn, key, found[-1])
            else:
                found.append(row)
                reach = row.reach
        return found

    def _free_shadows(self, key: bytes, saved: Sequence[Row]) -> bool:
        """Dissolve a part of the oldest evicted shadow into the last intact row before it. True if there is none."""
        heir = None
        for row in saved:
            if not row.is_evicted:
                heir = row
            elif row.shadow:
                if shadows.dissolve(self._txn, row.shadow, _EXTENTS_MAX, key, heir) is not None:
                    rows.update(self._txn, key, replace(row, shadow=InodeId(0)))
                return False
        return True
