"""Manages a follower's store: checks and opens it, applies commits, and writes and installs snapshots.

A snapshot is a checkpoint file, which a child process writes while it verifies the store. The receiver's child process
builds and verifies a store in `incoming/`, and a rename then puts that into place.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from msgspec.structs import replace

from dfslib.errors import InputOutput, Unavailable
from dfslib.migrations.format_7_log import roll_back_unsynced
from dfslib.namenode.recovery.startup.verifier import SMALL_BYTES
from dfslib.namenode.replication.log.encoding import decode_writes
from dfslib.namenode.replication.log.port import Commit
from dfslib.namenode.store.checker import Checker, CheckFailed
from dfslib.namenode.store.checkpoint_format import Header
from dfslib.namenode.store.crashes import Crashes
from dfslib.namenode.store.environment import DATA, LOCKS, Syncs
from dfslib.namenode.store.follower import FollowerStore
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.lmdb_file import is_lmdb_file
from dfslib.namenode.store.marker import Marker, read_marker, write_marker
from dfslib.namenode.store.quarantine import quarantine_store
from dfslib.namenode.store.store_check import Verdict, check_store
from dfslib.runtime.disk import NO_SPACE, Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.serving import RestartProcess
from dfslib.tree import records
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn
from dfslib.tree.transactions.history import History
from dfslib.version import FORMAT_VERSION, too_new
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.group")

T = TypeVar("T")
_INCOMING: Final = "incoming"
_CHECK_AGAIN_S: Final = 60.0
"""What made a check fail, such as a lack of memory, usually lasts a while."""


class StoreReplica:
    """A follower's copy of the metadata store, to which the log applies commits. Implements `Replica`.

    The constructor locks the folder, and raises Unavailable or OSError.
    """

    def __init__(
        self, folder: Path, wall_ns: Callable[[], int], disk: Disk, executor: Executor, *, has_log: bool
    ) -> None:
        """Lock the store's `folder`. `has_log` says whether the group's log is in that folder too."""
        self._folder = folder
        self._wall_ns = wall_ns
        self._disk = disk
        self._executor = executor
        self._incoming = folder / _INCOMING
        self._store = FollowerStore(folder, disk, executor, Syncs.ALL if has_log else Syncs.ALL_BUT_LAST)
        self._checker = Checker(folder, self._forget_dead_readers, self._keep_undo)
        self._engine: LmdbEngine | None = None
        self._is_doubted = asyncio.Event()
        self._restart: RestartProcess | None = None
        self._installed = 0
        """The number of snapshots installed."""
        self._damage = ""

    async def open(self) -> None:
        """Open or create the store. A damaged one is quarantined, because the other namenodes have all its commits.

        Raises InputOutput or OSError, and Unavailable if the store has a newer format.
        """
        await self._clear_incoming()
        damage = await asyncio.to_thread(roll_back_unsynced, self._folder / DATA, self._folder / LOCKS, self._disk)
        marker, crashes = read_marker(self._folder) or Marker(begun=True), Crashes(self._folder)
        check_reason = crashes.last_crash() or ("" if marker.absolved else marker.suspect)
        if not damage and (self._folder / DATA).exists():
            if check_reason:
                log.warning(event("checking the metadata before joining the group", reason=check_reason))
            # A large store that is not suspect gets only a quick check; the verifier does the rest once it leads.
            verdict = await _check(self._folder, self._disk, whole=bool(check_reason))
            verdict.require_known_format()
            damage = verdict.damage
        if damage:
            await self._move_store(damage)
        if check_reason:  # so that later starts do not repeat the check
            absolved = "" if damage else check_reason
            self._record_check(replace(marker, suspect=absolved, absolved=absolved), crashes)
        await asyncio.to_thread(self._store.open)

    def _record_check(self, marker: Marker, crashes: Crashes) -> None:
        """Record that the store was checked. On a full disk, the next start checks it again. Raises OSError."""
        try:
            write_marker(self._folder, marker, self._disk)
            crashes.mark_handled()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            log.warning(event("cannot record the metadata check", reason=error, action="continuing"))

    async def _move_store(self, reason: str) -> None:
        aside = await asyncio.to_thread(quarantine_store, self._folder, reason, self._wall_ns(), self._disk)
        log.critical(
            event("metadata quarantined", reason=reason, path=aside, action="fetching it from the other namenodes")
        )

    @property
    def history(self) -> History:
        return self._store.history

    @property
    def number(self) -> int:
        return self.history.head.number

    @property
    def durable(self) -> int:
        return self._store.durable

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        """Call `fn` on a snapshot of the store and return its result. Blocks while commits are being applied."""
        return self._store.read(fn)

    def obstacle(self) -> str:
        try:
            format = self.read(records.get_format)
        except (DamagedMetadata, InputOutput, *UNDECODABLE):  # the leader's start-up deals with damage
            return ""
        return too_new("the metadata", format) if format > FORMAT_VERSION else ""

    async def apply(self, commits: Sequence[Commit]) -> None:
        doubts = self._store.doubts
        await self._run_unless_damaged(partial(_apply, self._store, commits))
        if self._store.doubts > doubts:
            self._is_doubted.set()

    async def require_fit_to_lead(self) -> None:
        """Raise DamagedMetadata if the store is known to be damaged or has lost commits.

        Its next commit would reuse a number that the log already has, and no member could continue from there.
        """
        await self._run_unless_damaged(self._store.require_head)

    async def _run_unless_damaged(self, work: Callable[[], None]) -> None:
        """Run `work` in a thread. If the store is damaged, before or during that, quarantine it and raise
        DamagedMetadata.

        The quarantine cannot wait for the next start, whose quick check of a large store might miss the damage.
        """
        if self._restart is not None:
            raise self._restart
        if not self._damage:
            try:
                await asyncio.to_thread(work)
            except DamagedMetadata as error:
                self._damage = self._damage or str(error)
        if self._damage:
            await self.quarantine(self._damage)

    async def quarantine(self, reason: str) -> None:
        """Close the store, move it out of the way, and raise DamagedMetadata."""
        self._damage = reason
        self._store.close()
        await self._move_store(reason)
        raise DamagedMetadata(reason)

    async def check_when_doubted(self) -> None:
        """Wait until a commit suggests that the store is damaged, and then run a full check.

        Commits continue during the minutes that this can take. If it finds damage, the next commit quarantines the
        store.
        """
        await self._is_doubted.wait()
        self._is_doubted.clear()
        installed = self._installed
        try:
            damage = (await self._checker.check()).damage
        except CheckFailed as error:
            log.warning(event("the metadata could not be checked", reason=error, again_in_s=_CHECK_AGAIN_S))
            await asyncio.sleep(_CHECK_AGAIN_S)
            self._is_doubted.set()
            return
        log.warning(event("the metadata was checked", damage=damage or "none"))
        if damage and installed == self._installed:
            self._damage = damage

    def hand_over(self, engine: LmdbEngine) -> None:
        """Register the leader's engine, which takes over the store after `close`.

        This object still writes the snapshots.
        """
        self._engine = engine

    @contextlib.asynccontextmanager
    async def _keep_undo(self) -> AsyncIterator[int | None]:
        """Keep an undo log for a child process that scans the store, so that its long read does not grow the file."""
        kept = self._store.keep_undo()
        if self._engine is not None:
            with contextlib.suppress(Unavailable):  # the engine is not open, so nothing writes
                kept = self._engine.undo.kept()
        with kept as undo:
            yield undo

    def _forget_dead_readers(self) -> None:
        (self._engine or self._store).forget_dead_readers()

    async def write_snapshot(self, path: Path) -> int:
        header = Header("checkpoint", cluster_id="", epoch=0, first=0, last=0, time_ns=self._wall_ns())
        try:
            verdict = await self._checker.check(checkpoint=(header, path))
        except CheckFailed as error:
            raise InputOutput(f"cannot write a snapshot: {error}", str(self._folder)) from error
        if verdict.damage:
            raise InputOutput(f"cannot write a snapshot: the metadata is damaged: {verdict.damage}", str(self._folder))
        return verdict.number

    async def install(self, path: Path, number: int) -> None:
        await self._clear_incoming()
        self._incoming.mkdir()
        try:
            await self._unpack(path, number)
            await self._replace()
            self._installed, self._damage = self._installed + 1, ""
        finally:
            await self._clear_incoming()

    async def _unpack(self, path: Path, number: int) -> None:
        """Turn a snapshot into a verified store in `incoming/`, and delete the file."""
        try:
            if is_lmdb_file(path):  # releases up to 0.2.0 stored a copy of the store's file in the log's database
                path.rename(self._incoming / DATA)
                verdict = await _check(self._incoming, self._disk, whole=True)
            else:
                verdict = await Checker(self._incoming).build(path)
        except CheckFailed as error:
            raise InputOutput(f"cannot install the snapshot: {error}", str(path)) from error
        finally:
            path.unlink(missing_ok=True)
        if verdict.damage:
            raise InputOutput(f"the snapshot is damaged: {verdict.damage}", str(path))
        if verdict.number != number:
            raise InputOutput(f"the snapshot ends with commit {verdict.number} instead of {number}", str(path))
        self._require_same_cluster(verdict.cluster_id)

    async def _replace(self) -> None:
        try:
            await asyncio.to_thread(self._store.replace, self._incoming)
        except (InputOutput, OSError) as error:
            if self._store.is_open:
                raise
            self._restart = RestartProcess(f"the metadata cannot be opened after installing a snapshot: {error}")
            raise self._restart from error

    async def _clear_incoming(self) -> None:
        """Delete `incoming/` in a thread: blocking on gigabytes would make the group consider this member dead."""
        await asyncio.to_thread(shutil.rmtree, self._incoming, ignore_errors=True)

    def _require_same_cluster(self, cluster_id: str) -> None:
        """Raise InputOutput if a snapshot's `cluster_id` differs from the one in this folder's `store.json`.

        That file outlives the store, and the verifier relies on it once this namenode leads.
        """
        marker = read_marker(self._folder)
        if marker is not None and marker.cluster_id not in ("", cluster_id):
            raise InputOutput(
                f"the snapshot belongs to cluster {cluster_id or '(none)'}, but this folder belongs to cluster "
                f"{marker.cluster_id}: to join the other cluster, start with an empty folder",
                str(self._folder),
            )

    def close(self) -> None:
        """Flush and release the store, so that an engine can continue from its last commit.

        Raises InputOutput or OSError if the disk has failed; the store must not be used then.
        """
        self._store.close()


def _apply(store: FollowerStore, commits: Sequence[Commit]) -> None:
    for number, data in commits:
        if number > store.history.head.number:
            store.apply(number, decode_writes(data))
    store.flush()


async def _check(folder: Path, disk: Disk, *, whole: bool) -> Verdict:
    """Check a closed store. A small one is always checked in full."""
    try:
        if (folder / DATA).stat().st_size <= SMALL_BYTES:
            return await asyncio.to_thread(check_store, folder, disk, at_rest=True)  # faster than starting a process
        return await Checker(folder).check(whole=whole, at_rest=True, in_turn=False)
    except CheckFailed as error:
        raise InputOutput(str(error), str(folder)) from error
