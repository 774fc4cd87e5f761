"""The life of the metadata as a whole: opened, begun, restored, or found to be out of date.

the folder is checked (verification/) ─► the store has a cluster, or it is empty, or was set aside
it has a cluster ─► waiting ─► (half of its datanodes agree, or an operator says so) ─► open
it has none ─► waiting ─► (most of those that the newest copy names are there) ─► restoring ─► open
                  └─► (all of them are new) ──────────────► open
about to open ─► (the store has an older format) ─► migrating ─► open
waiting or open ─► (a datanode shows that it is out of date) ─► the process starts again ─► set aside ─► it has none
open ─► (the store is damaged) ─► the process starts again ─► checked ─► set aside ─► it has none
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from dfslib.errors import DfsError, InputOutput, InvalidArgument, Unavailable
from dfslib.migrations import too_new
from dfslib.namenode.cluster import Cluster, State
from dfslib.namenode.log.tail import LogTail
from dfslib.namenode.membership.registry import Registry
from dfslib.namenode.metadata.engine import MetadataEngine, Txn
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.create import make_root
from dfslib.namenode.namespace.records import RestoringRecord
from dfslib.namenode.namespace.standing import scan_standings
from dfslib.namenode.recovery.admission import Admission
from dfslib.namenode.recovery.backup import Backup, lacking, members_for, recover_from
from dfslib.namenode.recovery.ending import Ending
from dfslib.namenode.recovery.fetching import survey
from dfslib.namenode.recovery.gate import Gate
from dfslib.namenode.recovery.opening import HOW_TO_BEGIN, Joiner, NewCluster, Opening, Restore, Survey, Wait
from dfslib.namenode.recovery.quorum import Outdated, Undecided, Verdict
from dfslib.namenode.recovery.recovery import recover
from dfslib.namenode.recovery.restoring import begin_epoch, clear, mark, set_aside, unfinished
from dfslib.namenode.recovery.safe_mode import SafeMode
from dfslib.namenode.store.checker import CheckFailed
from dfslib.namenode.store.checkpoint_format import FileName, Header, name_of
from dfslib.runtime.clocks import Clock, format_utc
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.runtime.serving import RestartProcess
from dfslib.transfer.peer_session import PeerSession
from dfslib.version import FORMAT_VERSION

log = logging.getLogger("dfs.checkpoint")

_DECIDE_EVERY_S: Final = 0.2
_AGAIN_S: Final = 10.0
"""Until a restore that failed is tried anew; a datanode that comes meanwhile may have what was missing."""
HOW_TO_GO_BACK: Final = (
    "to go back to a backup all the same, stop namenode and datanodes, move the namenode's folder away, start the "
    "namenode, restore, and start the datanodes"
)
"""With datanodes there, an empty namenode restores the newest copy that they have by itself, within seconds."""


class Keeper:
    def __init__(
        self,
        session: PeerSession,
        engine: MetadataEngine,
        tail: LogTail,
        gate: Gate,
        registry: Registry,
        folder: Path,
        clock: Clock,
        chance: Random,
        disk: Disk,
        migrate: Callable[[], Awaitable[None]],
        *,
        new_cluster: bool,
        has_others: bool = False,
        is_newest: Callable[[], bool] = lambda: False,
        has_log_copy: bool = False,
        on_open: Callable[[], None] = lambda: None,
    ) -> None:
        """`folder` is the metadata's; what is set aside and downloaded goes there, too. `new_cluster`: an empty store
        begins a cluster at once. `has_others`: a group's log has the metadata, too. `is_newest`: that is known of it
        without any datanode. `on_open` is called when the metadata is there, before anything is served, and when
        another epoch begins with it. `has_log_copy`: see `Admission.begin`. `migrate`: see `Migration.run`."""
        self._disk = disk
        self._migrate = migrate
        self.cluster = Cluster()
        self.safe_mode = SafeMode(engine, clock.monotonic_s)
        self.ending = Ending(engine, gate, self.cluster, folder)
        self._has_others = has_others
        self._is_newest = is_newest
        self._has_log_copy = has_log_copy
        self._on_open = on_open
        self._session = session
        self._engine = engine
        self._gate = gate
        self._registry = registry
        self._folder = folder
        self._clock = clock
        self._chance = chance
        self._opening = Opening(new_cluster=new_cluster)
        self._admission = Admission(session, engine, tail, self.cluster, folder, clock.monotonic_s)
        self._reason = ""
        """Why the last attempt to restore failed; told once."""
        self._doubted: set[FileName] = set()
        """See `recover`."""
        self._busy = asyncio.Lock()
        """Held while a restore runs, so that an operator's and our own do not meet."""

    async def close(self) -> None:
        await self._admission.close()

    async def load(self) -> None:
        """Open the store, if it may be opened at once and has a cluster; empty it, if it is not whole. Raises
        Unavailable for a store of a newer format, OSError where what is out of date cannot be set aside, RestartProcess
        where other namenodes have to give what is missing here."""
        try:
            if await self._gate.admit():
                await self._load()
            else:
                self.cluster.state = State.CHECKING
        except CheckFailed as error:
            raise InputOutput(f"the metadata cannot be checked, and so is not opened: {error}") from error

    async def _load(self) -> None:
        if self._gate.remnant is not None:
            if self._has_others:  # the others have all of it, and datanodes' copies are older
                raise RestartProcess(
                    f"the metadata is to be taken from the other namenodes: {self._gate.remnant.reason}"
                )
            await mark(self._engine, self._gate.remnant.cluster_id)
        unwhole = self._engine.read(unfinished)
        if unwhole is not None:
            await self._empty(unwhole)
        record = self._engine.read(records.get_cluster)
        if record is None:
            await self._decide()
            return
        if record.format > FORMAT_VERSION:
            raise Unavailable(too_new("the metadata", record.format))
        self.cluster.known(record.cluster_id, record.epoch)
        self._know_datanodes()
        if self._is_newest():
            self._open()
            return
        self._admission.begin(has_log_copy=self._has_log_copy)
        self._follow(self._admission.decide())

    async def _empty(self, unwhole: RestoringRecord) -> None:
        """Make a store that is not whole ready to be filled. Ends the same wherever it is broken off."""
        if unwhole.set_aside:
            path = self._folder / f"outdated-{self._clock.wall_ns()}.checkpoint"
            was = await set_aside(self._engine, path, self._disk)
            await mark(self._engine, unwhole.cluster_id)
            log.critical(event("metadata that is out of date set aside", path=path, was=was and name_of(was)))
        else:
            log.warning(event("the metadata is not whole", action="it is restored"))
        await clear(self._engine)
        self._opening = Opening(new_cluster=False, only=unwhole.cluster_id)

    @property
    def _has_metadata(self) -> bool:
        return self.cluster.state in (State.OPEN, State.MIGRATING) or self._admission.is_waiting

    def _can_judge(self, joiner: Joiner) -> bool:
        is_settled = self.cluster.state is not State.MIGRATING and not self.ending.has_begun
        return is_settled and self._has_metadata and joiner.cluster_id == self.cluster.id

    async def admit_doubted(self, joiner: Joiner) -> None:
        """As `admit`, where there is metadata, of a datanode that may be a stranger's. Nothing is given up for its
        word: where it says that there is other metadata, it is refused, and a person has to choose."""
        if self._can_judge(joiner):
            self._follow(await self._admission.judge_doubted(joiner))
        self.cluster.require_open()

    async def admit(self, joiner: Joiner) -> None:
        """Whether this datanode can be spoken to now. Raises Unavailable: it is to come again; InvalidArgument; what
        the store fails with."""
        if not self._has_metadata:
            self._opening.joined(joiner, self._clock.monotonic_s())
        elif self._can_judge(joiner):
            if joiner.epoch > self.cluster.epoch:
                self.ending.outdated(
                    f"this metadata is of epoch {self.cluster.epoch}, and datanode {joiner.node} has met epoch "
                    f"{joiner.epoch}: it was restored elsewhere meanwhile"
                )
            else:
                self._follow(await self._admission.judge(joiner))
        self.cluster.require_open()

    def agrees(self, position: str) -> bool:
        """Whether a datanode that has joined was brought nothing by another namenode since. Raises InvalidArgument."""
        return self._admission.agrees(position)

    def _follow(self, verdict: Verdict) -> None:
        if self.ending.has_begun:
            return
        if isinstance(verdict, Outdated):
            self.ending.outdated(verdict.detail)
        elif self.cluster.state is State.MIGRATING:
            return  # it was decided while this datanode was being compared
        elif isinstance(verdict, Undecided):
            self._wait(verdict.detail)
        elif self.cluster.state is not State.OPEN:
            self._open()

    @property
    def detail(self) -> str:
        """What it waits for, or whom it refuses, for people."""
        return self.cluster.detail or self._admission.refusals

    async def open_by_force(self) -> None:
        """Serve the metadata that is here, whatever datanodes have that it lacks: a new epoch begins with it, to which
        all of that is older. Does nothing where it is served already and no datanode is refused.

        Raises InvalidArgument where there is none, Unavailable where it is being given up.
        """
        async with self._busy:
            if self.ending.has_begun or self.cluster.state is State.MIGRATING:
                self.cluster.require_open()
            was_open = self.cluster.state is State.OPEN
            if was_open and not self._admission.refusals:
                return
            if not was_open and not self._admission.is_waiting:
                raise InvalidArgument(f"there is no metadata here to be opened: {HOW_TO_BEGIN}")
            until_ns = self._engine.history.head.time_ns or self._clock.wall_ns()
            await self._engine.transact(partial(begin_epoch, self.cluster.epoch + 1, until_ns))
            if self.ending.has_begun:
                self.cluster.require_open()
            if self.cluster.state is State.OPEN:  # perhaps since its datanodes have agreed meanwhile
                self._on_open()
                self._adopt()
            else:
                self._open()
        log.critical(event("metadata opened by force", epoch=self.cluster.epoch, action="a new epoch begins"))

    async def run_until_open(self) -> None:
        """Decide what an empty store becomes, and make it that."""
        while True:
            pause_s = await self._decide_once()
            if pause_s is None:
                return
            await asyncio.sleep(pause_s)

    async def _decide_once(self) -> float | None:
        """How long to pause before it is decided again; None where there is nothing to decide. It is looked at when
        nobody else is at it: an operator's restore may have opened the store while this waited."""
        async with self._busy:
            if self.cluster.state is State.OPEN or self.ending.has_begun:
                return None
            if self.cluster.state is State.CHECKING:
                return await self._check_first()
            if self.cluster.state is State.MIGRATING:
                return await self._migrate_and_open()
            try:
                await self._decide()
            except (DfsError, OSError) as error:
                self._failed(error)
                return _AGAIN_S
            return _DECIDE_EVERY_S

    def _failed(self, error: Exception) -> None:
        self._opening.surveyed((), ())  # a datanode that did not answer then may do so now
        self.cluster.state = State.WAITING
        self.cluster.detail = f"the restore failed, and is tried again every {_AGAIN_S:g} s: {error}"
        if str(error) != self._reason:
            self._reason = str(error)
            log.critical(event("restore failed", reason=error, next_attempt_s=_AGAIN_S))

    async def _check_first(self) -> float:
        """How long to pause before what comes next. A store that must not be opened after all ends the process, as at
        any other start."""
        try:
            await self._gate.check_first()
        except (CheckFailed, OSError) as error:
            self.cluster.detail = f"the check failed, and is tried again every {_AGAIN_S:g} s: {error}"
            log.critical(event("the metadata cannot be checked", reason=error, next_attempt_s=_AGAIN_S))
            return _AGAIN_S
        except Unavailable as error:
            self.ending.cannot_open(error)
            return 0.0
        self.cluster.state = State.WAITING
        try:
            self._gate.open()
            await self._load()
        except (DfsError, OSError, RestartProcess) as error:
            self.ending.cannot_open(error)
        return 0.0

    async def _migrate_and_open(self) -> float:
        """Return how long to pause before the next attempt."""
        try:
            await self._migrate()
            if not self.ending.has_begun:
                self._open()
        except (DfsError, CheckFailed, OSError) as error:
            self.cluster.detail = f"the migration failed, and is retried every {_AGAIN_S:g} s: {error}"
            log.critical(event("cannot migrate the metadata", reason=error, next_attempt_s=_AGAIN_S))
            return _AGAIN_S
        return 0.0

    async def restore(self, source_url: str | None) -> None:
        """Restore now, from one datanode's copies or from those of all that have come.

        Raises InvalidArgument where there is metadata, or no datanode that was named has come; Unavailable where none
        has a copy that can be used, and while the metadata that is here is checked.
        """
        self.require_empty()
        async with self._busy:
            self.require_empty()
            sources = [joiner for joiner in self._opening.members if source_url in (None, joiner.url.rstrip("/"))]
            if not sources:
                raise InvalidArgument(f"no datanode of a cluster has come{f' from {source_url}' if source_url else ''}")
            if len({joiner.cluster_id for joiner in sources}) > 1:
                raise InvalidArgument("datanodes of several clusters have come: name one of them with 'from'")
            await self._restore(Restore(sources))

    def require_empty(self, remedy: str = "move its folder away first") -> None:
        """Raises InvalidArgument where there is metadata, Unavailable while that is not known."""
        if self.cluster.state is State.CHECKING:
            self.cluster.require_open()
        if self._has_metadata:
            raise InvalidArgument(f"this namenode has metadata; it is restored into an empty one only: {remedy}")

    async def lacking(self, header: Header) -> str:
        """What datanodes that have come were brought that a backup lacks, for people. Raises as `restore_from`."""
        self.require_empty(HOW_TO_GO_BACK)
        members = members_for(header, self._opening)
        return lacking(header, members, await survey(self._session, members))

    async def restore_from(self, backup: Backup) -> None:
        """Restore now, from a backup, whatever datanodes have.

        Raises InvalidArgument where there is metadata, or the backup is of another cluster than the datanodes that have
        come, or than what was here; Unavailable while the metadata that is here is checked.
        """
        async with self._busy:
            self.require_empty(HOW_TO_GO_BACK)
            members = members_for(backup.header, self._opening)

            async def recover(progress: Callable[[str], None]) -> int:
                await recover_from(self._engine, backup, members, self._clock.wall_ns(), progress)
                return 1

            try:
                await self._fill(recover)
            except BaseException:  # what is half there becomes no new cluster
                self._opening = Opening(new_cluster=False, only=backup.header.cluster_id)
                raise

    def _wait(self, detail: str) -> None:
        if detail != self.cluster.detail:
            log.info(event("waiting for datanodes", reason=detail))
        self.cluster.state, self.cluster.detail = State.WAITING, detail

    async def _decide(self) -> None:
        if self._admission.is_waiting:
            self._follow(self._admission.decide())
            return
        decision = self._opening.decide(self._clock.monotonic_s())
        if isinstance(decision, Wait):
            self._wait(decision.detail)
        elif isinstance(decision, NewCluster):
            await self._engine.transact(partial(_begin, self._chance.randbytes(16).hex(), self._clock.wall_ns()))
            self._open()
            log.info(event("new cluster", id=self.cluster.id))
        elif isinstance(decision, Survey):
            self._opening.surveyed(decision.sources, await survey(self._session, decision.sources))
        else:
            await self._restore(decision)

    async def _restore(self, plan: Restore) -> None:
        ours = [joiner for joiner in self._opening.members if joiner.cluster_id == plan.sources[0].cluster_id]
        folder = self._folder / "restore"

        async def from_copies(progress: Callable[[str], None]) -> int:
            found = await recover(
                self._engine, self._session, plan.sources, ours, folder, self._gate.aside, progress, self._doubted
            )
            return len(found.paths)

        await self._fill(from_copies)

    async def _fill(self, fill: Callable[[Callable[[str], None]], Awaitable[int]]) -> None:
        """Have the store filled, and serve it. `fill` tells how far it is, and of how many files it was in the end."""
        cluster, started = self.cluster, self._clock.monotonic_s()
        cluster.state = State.RESTORING

        def progress(detail: str) -> None:
            cluster.detail = detail

        try:
            files = await fill(progress)
        except BaseException:
            cluster.state, cluster.detail = State.WAITING, "the restore was broken off"
            raise
        self._open()
        if cluster.state is State.MIGRATING:  # the operator who asked for the restore waits for this, too
            await self._migrate_and_open()
        until = format_utc(cluster.restored_until_ns or 0)
        seconds = round(self._clock.monotonic_s() - started, 1)
        log.warning(event("metadata restored", until=until, epoch=cluster.epoch, files=files, seconds=seconds))

    def _open(self) -> None:
        """Serve the store, or have it migrated first."""
        record = self._engine.read(records.get_cluster)
        assert record is not None
        if record.format < FORMAT_VERSION:
            # Only now: a commit to a store that turns out to be an old copy would fork the history.
            self.cluster.state = State.MIGRATING
            self.cluster.detail = f"from format {record.format} to format {FORMAT_VERSION}"
            return
        self._gate.opened(record.cluster_id)
        self._on_open()
        self._know_datanodes()  # from now on there is time for them to come back
        self._adopt()

    def _know_datanodes(self) -> None:
        self._registry.standings.restore(self._engine.read(lambda txn: list(scan_standings(txn))))
        self._registry.restore(
            self._engine.read(lambda txn: list(records.scan_nodes(txn))),
            self._clock.monotonic_s(),
            self._engine.read(lambda txn: list(records.scan_admitted(txn))),
        )

    def _adopt(self) -> None:
        """Serve what the store has, and in the epoch that it says."""
        record = self._engine.read(records.get_cluster)
        assert record is not None
        restored = self._engine.read(records.get_restored)
        self.cluster.opened(record.cluster_id, record.epoch, restored.until_ns if restored else None)
        self.safe_mode.load()
        self._admission.opened()


def _begin(cluster_id: str, now_ns: int, txn: Txn) -> None:
    records.begin_cluster(txn, cluster_id, now_ns)
    make_root(txn, now_ns)
