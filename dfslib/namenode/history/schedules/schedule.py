"""The schedule of a directory: how many hourly, daily and monthly snapshots it keeps.

A schedule belongs to the directory's inode. It follows a rename, and stops if the directory is removed, so that a new
directory of the same name cannot rotate the old snapshots away.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.errors import InvalidArgument, NoSpace, NotFound
from dfslib.model import InodeId
from dfslib.namenode.history.schedules import automatic
from dfslib.namenode.history.schedules.retention import DAY_NS, HOUR_NS, MINUTE_NS, dated_name
from dfslib.namenode.history.snapshots import locks, table
from dfslib.namenode.history.snapshots.table import Kind, Snapshot
from dfslib.namenode.operations.snapshots import ADMIN_MAX, UNPRIVILEGED_MAX, canonical_path, snapshot_root
from dfslib.tree import keys, records
from dfslib.tree.lookup import path_of
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByPath
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

KINDS: Final = (Kind.HOURLY, Kind.DAILY, Kind.MONTHLY)
KEPT_MAX: Final = ADMIN_MAX - UNPRIVILEGED_MAX
"""The snapshots that all schedules together may keep: the part of the table that only administrators can fill."""
_PERIOD_NS: Final = {Kind.HOURLY: HOUR_NS, Kind.DAILY: DAY_NS, Kind.MONTHLY: 28 * DAY_NS}
_LATE_NS: Final = 15 * MINUTE_NS
"""A snapshot is overdue after this time. It is enough to evict a stuck mount and try again."""


class Series(msgspec.Struct, frozen=True, array_like=True):
    """The snapshots of one kind: how many are kept, since when, and when the last was taken (0 for never)."""

    kept: int
    since_ns: int
    taken_ns: int = 0


class Schedule(msgspec.Struct, frozen=True, array_like=True):
    """The schedule of `directory`, whose path was `path` at its last snapshot.

    Each new snapshot is locked for `lock_ns`, unless that is 0.
    """

    directory: InodeId
    path: bytes
    series: dict[Kind, Series]
    lock_ns: int = 0

    def kept(self, kind: Kind) -> int:
        return self.series[kind].kept if kind in self.series else 0

    @property
    def most_kept(self) -> int:
        """How many snapshots it keeps in the end. Locked ones stay beyond the number of their kind."""
        return sum(max(one.kept, -(-self.lock_ns // _PERIOD_NS[kind])) for kind, one in self.series.items())

    def due(self, now_ns: int) -> list[Kind]:
        """Return the kinds that have no snapshot for the present hour, day or month.

        A last snapshot that is slightly in the future counts, because the previous leader's clock may be ahead.
        """
        return [
            kind for kind, one in self.series.items() if not _start_ns(kind, now_ns) <= one.taken_ns <= now_ns + HOUR_NS
        ]

    def is_overdue(self, now_ns: int) -> bool:
        """Return whether a snapshot has been due for too long."""
        late = set(self.due(now_ns)).intersection(self.due(now_ns - _LATE_NS))
        return any(abs(now_ns - self.series[kind].since_ns) > _LATE_NS for kind in late)


_decode: Final = msgspec.msgpack.Decoder(Schedule).decode


def read_all(txn: ReadTxn) -> list[Schedule]:
    return [_decode(value) for _, value in txn.scan(keys.SCHEDULES, prefix_end(keys.SCHEDULES))]


def live_path(txn: ReadTxn, schedule: Schedule) -> bytes | None:
    """Return the path of the schedule's directory, or None if it has been removed."""
    found = path_of(txn, schedule.directory)
    return None if found is None else found or b"/"


def take_due(txn: Txn, directory: InodeId, flushed: bytes, now_ns: int) -> list[Snapshot]:
    """Take the snapshots that are due, delete the oldest beyond their number, and return the new ones.

    Nothing happens unless the directory is still at the path `flushed`. A snapshot of an empty directory replaces no
    older one, and a locked one stays until a run after the end of its lock. Raises NoSpace if the table is full.
    """
    schedule = find(txn, directory)
    if schedule is None or live_path(txn, schedule) != flushed:
        return []
    own = [one for one in table.read_all(txn) if one.root == directory]
    series, taken = dict(schedule.series), []
    for kind in schedule.due(now_ns):
        series[kind] = replace(series[kind], taken_ns=now_ns)
        older = [one for one in own if one.kind is kind]
        surplus = older[: max(0, len(older) + 1 - series[kind].kept)]
        if surplus and records.is_empty(txn, directory):
            continue
        surplus = [one for one in surplus if not table.is_locked(txn, one)]
        for one in surplus:
            table.remove(txn, one.generation)
        if not surplus and (count := table.get_head(txn).snapshots) >= ADMIN_MAX:
            raise NoSpace(f"the cluster has {count} snapshots: delete some with `dfs snapshot rm`")
        made = table.take(txn, records.get_directory(txn, directory), dated_name(kind, now_ns), kind, now_ns)
        taken.append(locks.lock(txn, made, schedule.lock_ns, now_ns) if schedule.lock_ns else made)
    txn.put(keys.schedule(directory), records.encode(replace(schedule, path=flushed, series=series)))
    return taken


class SetSchedule(Operation, frozen=True):
    """Set how many snapshots of these kinds a directory keeps. 0 stops a kind, and leaves its snapshots.

    `lock_ns` is the lock of the snapshots that it takes from now on: 0 for none, or None to leave that as it is.
    It replaces the schedule of a removed directory that had the same path. Raises InvalidArgument, NotADirectory.
    """

    inode: ByPath
    kept: Mapping[Kind, int]
    lock_ns: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        directory = snapshot_root(txn, self.inode)
        old, path = find(txn, directory.ino), path_of(txn, directory.ino) or b"/"
        series = dict(old.series) if old else {}
        for kind, kept in self.kept.items():
            series[kind] = replace(series.get(kind, Series(kept, now_ns)), kept=kept)
        if not (series := {kind: one for kind, one in series.items() if one.kept}):
            raise InvalidArgument("the schedule would keep no snapshots: give a number above 0, or remove it")
        for other in read_all(txn):
            if other.path == path and live_path(txn, other) is None:
                txn.delete(keys.schedule(other.directory))
        lock_ns = self.lock_ns if self.lock_ns is not None else old.lock_ns if old else 0
        txn.put(keys.schedule(directory.ino), records.encode(Schedule(directory.ino, path, series, lock_ns)))
        if (total := sum(one.most_kept for one in read_all(txn))) > KEPT_MAX:
            why = ", because each stays until its lock ends" if lock_ns else ""
            raise InvalidArgument(f"all schedules together would keep {total} snapshots{why}; the limit is {KEPT_MAX}")
        return Done(None)


class RemoveSchedule(Operation, frozen=True):
    """Remove the schedule of the directory at `target`, which may be gone, and leave its snapshots. Raises NotFound."""

    target: RequestPath

    def run(self, txn: Txn, now_ns: int) -> Done:
        path = canonical_path(txn, self.target)
        if not (found := [one for one in read_all(txn) if (live_path(txn, one) or one.path) == path]):
            raise NotFound("the directory has no schedule")
        for one in found:
            txn.delete(keys.schedule(one.directory))
        return Done(None)


class SwitchAutomatic(Operation, frozen=True):
    """Turn automatic snapshots on or off. The existing ones expire as usual."""

    on: bool

    def run(self, txn: Txn, now_ns: int) -> Done:
        automatic.switch(txn, self.on)
        return Done(None)


def find(txn: ReadTxn, directory: InodeId) -> Schedule | None:
    data = txn.get(keys.schedule(directory))
    return None if data is None else _decode(data)


def _start_ns(kind: Kind, now_ns: int) -> int:
    """Return when the present hour, day or month began in UTC."""
    if kind is Kind.HOURLY:
        return now_ns - now_ns % HOUR_NS
    day = datetime.fromtimestamp(now_ns // 10**9, UTC).replace(hour=0, minute=0, second=0)
    return int((day if kind is Kind.DAILY else day - timedelta(days=day.day - 1)).timestamp()) * 10**9
