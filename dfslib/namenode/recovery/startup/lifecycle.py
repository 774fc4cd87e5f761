"""Takes the metadata from the start of the process to being served: collects facts, and acts on decision.py.

    checking ─► waiting ─┬─ the datanodes confirm the store, or an operator forces it ─┬─► (migrating) ─► open
                         ├─ the store is empty and the datanodes are new ──────────────┤
                         └─ the store is empty ─► restoring ───────────────────────────┘

A store that turns out to be outdated or damaged restarts the process (ending.py), which quarantines and restores it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InputOutput, InvalidArgument, Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.restore.fetching import survey
from dfslib.namenode.recovery.restore.filling import begin_epoch, clear, mark, save_outdated
from dfslib.namenode.recovery.restore.from_archive import recover
from dfslib.namenode.recovery.restore.from_backup import Backup, lacking, members_for, recover_from
from dfslib.namenode.recovery.restore.safe_mode import SafeMode
from dfslib.namenode.recovery.startup.comparison import Comparison
from dfslib.namenode.recovery.startup.decision import (
    HOW_TO_BEGIN,
    HOW_TO_OPEN,
    Decision,
    EmptyStore,
    NewCluster,
    OpenStore,
    Outdated,
    Refuse,
    Report,
    Restore,
    Survey,
    UnconfirmedStore,
    Wait,
    decide,
)
from dfslib.namenode.recovery.startup.ending import Ending
from dfslib.namenode.recovery.startup.gate import Gate
from dfslib.namenode.replication.log.tail import LogTail
from dfslib.namenode.store.checker import CheckFailed
from dfslib.namenode.store.checkpoint_format import FileName, Header, name_of
from dfslib.runtime.clocks import format_utc
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import RestartProcess
from dfslib.transfer.peer_session import PeerSession
from dfslib.tree import records
from dfslib.tree.approvals import scan_approvals
from dfslib.tree.create import make_root
from dfslib.tree.records import RestoringRecord
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.tree.transactions.history import UNKNOWN_TIMELINE
from dfslib.version import FORMAT_VERSION

log = logging.getLogger("dfs.checkpoint")

_DECIDE_EVERY_S: Final = 0.2
_AGAIN_S: Final = 10.0
"""The pause after a failed check, restore or migration. A datanode that appears meanwhile may have what was missing."""
_REFUSAL_SHOWN_S: Final = 10.0
"""Datanodes try to join every half second, so one that has not tried for this long is gone."""
_REFUSALS_MAX: Final = 100
_LAST_BLOCKS: Final = 20
"""A live datanode holds one of this many recent blocks, unless the cluster is very large."""
HOW_TO_GO_BACK: Final = (
    "to return to a backup anyway, stop the namenode and the datanodes, move the namenode's folder away, start the "
    "namenode, restore, and start the datanodes"
)
"""An empty namenode restores the datanodes' archive within seconds if they are running."""


class _Refusal(NamedTuple):
    joiner: Joiner
    detail: str
    at_s: float


class Recovery:
    def __init__(
        self,
        session: PeerSession,
        engine: MetadataEngine,
        tail: LogTail,
        gate: Gate,
        registry: Registry,
        folder: Path,
        ports: Ports,
        migrate: Callable[[], Awaitable[None]],
        *,
        new_cluster: bool,
        has_others: bool = False,
        is_newest: Callable[[], bool] = lambda: False,
        has_log_copy: bool = False,
    ) -> None:
        """Set up the start-up sequence for the metadata in `folder`, which is also used for downloads.

        With `new_cluster`, an empty store begins a cluster at once. `has_others` is true in a group of namenodes.
        `is_newest` returns whether the group guarantees that no later commit exists. `has_log_copy` says whether a
        standby datanode may have later ones.
        """
        clock = ports.clock
        self._disk = ports.disk
        self._migrate = migrate
        self.cluster = Cluster()
        self.safe_mode = SafeMode(engine, clock.monotonic_s)
        self.ending = Ending(engine, gate, self.cluster, folder)
        self._has_others = has_others
        self._is_newest = is_newest
        self._has_log_copy = has_log_copy
        self.on_open: Final[list[Callable[[], None]]] = []
        """Called in order just before the metadata is served, and whenever a new epoch begins."""
        self._session = session
        self._engine = engine
        self._tail = tail
        self._gate = gate
        self._registry = registry
        self._folder = folder
        self._clock = clock
        self._chance = ports.chance
        self._comparison = Comparison(session, engine, tail, self.cluster, folder)
        self._empty = EmptyStore(wants_new_cluster=new_cluster)
        self._stored: UnconfirmedStore | OpenStore | None = None
        """None while there is no metadata; the facts are in `_empty` then."""
        self._refusals: dict[NodeId, _Refusal] = {}
        self._reason = ""
        """Why the last restore failed, so that it is logged only once."""
        self._doubted: set[FileName] = set()
        """Checkpoints that turned out to be invalid, so that every copy is hashed before use."""
        self._busy = asyncio.Lock()
        """Keeps an operator's restore or forced open from overlapping with an automatic step."""

    def _notify_open(self) -> None:
        for listener in self.on_open:
            listener()

    async def close(self) -> None:
        await self._comparison.close()

    async def load(self) -> None:
        """Open the store unless it must be checked first, and take the first decision.

        Raises Unavailable for a newer format, OSError if an outdated store cannot be quarantined, and RestartProcess if
        the metadata must come from the other namenodes.
        """
        try:
            if await self._gate.admit():
                await self._load()
            else:
                self.cluster.state = State.CHECKING
        except CheckFailed as error:
            raise InputOutput(f"the metadata is not opened because it cannot be checked: {error}") from error

    async def _load(self) -> None:
        if self._gate.remnant is not None:
            if self._has_others:  # they have every commit, and the archive may be older
                raise RestartProcess(
                    f"the metadata must be copied from the other namenodes: {self._gate.remnant.reason}"
                )
            await mark(self._engine, self._gate.remnant.cluster_id)
        if (restoring := self._engine.read(records.get_restoring)) is not None:
            await self._clear(restoring)
        record = self._engine.read(records.get_cluster)
        if record is None:
            await self._step()
            return
        self._stored = stored = UnconfirmedStore({}, record.format, self._is_newest(), self._has_log_copy)
        if record.format <= FORMAT_VERSION:  # the other records of a newer format may be unreadable
            self.cluster.known(record.cluster_id, record.epoch)
            self._load_datanodes()
            records_deaths = self._engine.history.head.run != UNKNOWN_TIMELINE
            stored.voters = self._engine.read(partial(_voters, records_deaths=records_deaths))
            stored.lacks_log = self._tail.start == self._tail.committed
            if stored.is_confirmed:  # there are no voters
                stored.confirmed_s = self._clock.monotonic_s()
        await self._step()

    async def _clear(self, restoring: RestoringRecord) -> None:
        """Empty a store that is marked for a restore. This can be repeated after a crash at any point."""
        if restoring.set_aside:
            path = self._folder / f"outdated-{self._clock.wall_ns()}.checkpoint"
            was = await save_outdated(self._engine, path, self._disk)
            await mark(self._engine, restoring.cluster_id)
            log.critical(event("outdated metadata quarantined", path=path, was=was and name_of(was)))
        else:
            log.warning(event("the metadata is incomplete", action="restoring it"))
        await clear(self._engine)
        self._empty = EmptyStore(former_cluster=restoring.cluster_id)

    @property
    def _has_metadata(self) -> bool:
        return self._stored is not None or self.cluster.state is State.MIGRATING

    async def admit(self, joiner: Joiner, *, is_unverified: bool = False) -> None:
        """Compare a joining datanode with the store, update the start-up decision, and return only if it may join.

        `is_unverified` means that its identity is not proven. Raises Unavailable if it should try again later,
        InvalidArgument, and the store's errors.
        """
        if not self._has_metadata:
            if not is_unverified:
                self._empty.add(joiner, self._clock.monotonic_s())
        elif self._is_deciding and joiner.cluster_id == self.cluster.id:
            if isinstance(self._stored, UnconfirmedStore) and not is_unverified and self._comparison.has_next(joiner):
                self._stored.ahead_s.setdefault(joiner.node, self._clock.monotonic_s())
            report = await self._comparison.compare(joiner, is_unverified=is_unverified)
            stored, now_s = self._stored, self._clock.monotonic_s()
            assert stored is not None
            if isinstance(stored, UnconfirmedStore):
                stored.add(joiner.node, report, now_s)
            decision = decide(stored, now_s, report)
            self._note_refusal(joiner, report if isinstance(decision, Refuse) else None)
            self._act(decision)
        self.cluster.require_open()

    @property
    def _is_deciding(self) -> bool:
        return self.cluster.state is not State.MIGRATING and not self.ending.has_begun

    def _note_refusal(self, joiner: Joiner, report: Report | None) -> None:
        before = self._refusals.pop(joiner.node, None)
        if report is None:
            return
        if len(self._refusals) == _REFUSALS_MAX:
            del self._refusals[next(iter(self._refusals))]
        self._refusals[joiner.node] = _Refusal(joiner, report.detail, self._clock.monotonic_s())
        if before is None or before.joiner != joiner:
            log.critical(event("datanode refused", reason=report.detail, action="an operator must decide"))

    def agrees(self, position: str) -> bool:
        """Return False if a heartbeat's position shows commits of another namenode. Raises InvalidArgument."""
        return self._comparison.agrees(position)

    def _act(self, decision: Decision) -> None:
        """Carry out a quick start-up decision: open, wait, refuse, or declare the store outdated."""
        if isinstance(decision, Refuse):
            raise Unavailable(decision.detail)
        if isinstance(decision, Outdated) and not self.ending.has_begun:
            self.ending.outdated(decision.detail)
        if not self._is_deciding:  # perhaps since a comparison began
            return
        if isinstance(decision, Wait):
            if decision.detail != self.cluster.detail:
                log.info(event("waiting for datanodes", reason=decision.detail))
            self.cluster.state, self.cluster.detail = State.WAITING, decision.detail
        elif self.cluster.state is not State.OPEN:
            self._open()

    @property
    def detail(self) -> str:
        """What the namenode is waiting for, or which datanodes it refuses, for the operator."""
        return self.cluster.detail or self._describe_refusals()

    def _describe_refusals(self) -> str:
        now_s = self._clock.monotonic_s()
        refused = [one.detail for one in self._refusals.values() if now_s - one.at_s < _REFUSAL_SHOWN_S]
        return "; ".join([*refused, HOW_TO_OPEN]) if refused else ""

    async def open_by_force(self) -> None:
        """Serve this metadata in a new epoch, even if datanodes have commits that it lacks.

        Does nothing if it is served already and no datanode is refused. Raises InvalidArgument if there is no metadata,
        and Unavailable if it is being replaced or migrated.
        """
        async with self._busy:
            if not self._is_deciding:
                self.cluster.require_open()
            if self.cluster.state is State.OPEN and not self._describe_refusals():
                return
            if self._stored is None:
                raise InvalidArgument(f"this namenode has no metadata to open: {HOW_TO_BEGIN}")
            until_ns = self._engine.history.head.time_ns or self._clock.wall_ns()
            await self._engine.transact(partial(begin_epoch, self.cluster.epoch + 1, until_ns))
            if self.ending.has_begun:
                self.cluster.require_open()
            if self.cluster.state is State.OPEN:  # the datanodes may have confirmed it meanwhile
                self._notify_open()
                self._serve()
            else:
                self._open()
        log.critical(event("metadata opened by force", epoch=self.cluster.epoch, action="a new epoch begins"))

    async def run_until_open(self) -> None:
        """Run the start-up sequence until the metadata is served, or is found to be outdated or unusable."""
        while True:
            pause_s = await self._decide_once()
            if pause_s is None:
                return
            await asyncio.sleep(pause_s)

    async def _decide_once(self) -> float | None:
        """Run one step of the start-up sequence. Return the seconds until the next, or None if it is over."""
        async with self._busy:
            if self.cluster.state is State.OPEN or self.ending.has_begun:
                return None
            if self.cluster.state is State.CHECKING:
                return await self._check_first()
            if self.cluster.state is State.MIGRATING:
                return await self._migrate_and_open()
            try:
                await self._step()
            except (DfsError, OSError) as error:
                self._failed(error)
                return _AGAIN_S
            return _DECIDE_EVERY_S

    def _failed(self, error: Exception) -> None:
        self._empty.surveyed = self._empty.branches = ()  # a datanode that did not answer may do so now
        self.cluster.state = State.WAITING
        self.cluster.detail = f"the restore failed, and is retried every {_AGAIN_S:g} s: {error}"
        if str(error) != self._reason:
            self._reason = str(error)
            log.critical(event("restore failed", reason=error, next_attempt_s=_AGAIN_S))

    async def _check_first(self) -> float:
        """Check and open the store, and return the pause before the next step. Failing to open ends the process."""
        try:
            await self._gate.check_first()
        except (CheckFailed, OSError) as error:
            self.cluster.detail = f"the check failed, and is retried every {_AGAIN_S:g} s: {error}"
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
        """Migrate the store to the current format and open it. Return the seconds until a retry, or 0 on success."""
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
        """Restore now, from the datanode at `source_url` or from all that have connected.

        Raises InvalidArgument if there is metadata or no such datanode, and Unavailable if there is no usable archive
        or the store is being checked.
        """
        self.require_empty()
        async with self._busy:
            self.require_empty()
            sources = [joiner for joiner in self._empty.members if source_url in (None, joiner.url.rstrip("/"))]
            if not sources:
                origin = f" from {source_url}" if source_url else ""
                raise InvalidArgument(f"no datanode of an existing cluster has connected{origin}")
            if len({joiner.cluster_id for joiner in sources}) > 1:
                raise InvalidArgument("datanodes of several clusters have connected: choose one with 'from'")
            await self._restore(sources)

    def require_empty(self, remedy: str = "move its folder away first") -> None:
        """Raise InvalidArgument if there is metadata, or Unavailable while the store is being checked."""
        if self.cluster.state is State.CHECKING:
            self.cluster.require_open()
        if self._has_metadata:
            raise InvalidArgument(f"this namenode has metadata, and only an empty namenode can be restored: {remedy}")

    async def lacking(self, header: Header) -> str:
        """Describe the commits that connected datanodes have and a backup lacks. Raises as `restore_from`."""
        self.require_empty(HOW_TO_GO_BACK)
        members = members_for(header, self._empty.members, self._empty.former_cluster)
        return lacking(header, members, await survey(self._session, members))

    async def restore_from(self, backup: Backup) -> None:
        """Restore from a backup now, even if the datanodes have later commits.

        Raises InvalidArgument if there is metadata, or if the folder or the connected datanodes belong to another
        cluster. Raises Unavailable while the store is being checked.
        """
        async with self._busy:
            self.require_empty(HOW_TO_GO_BACK)
            members = members_for(backup.header, self._empty.members, self._empty.former_cluster)

            async def recover(progress: Callable[[str], None]) -> int:
                await recover_from(self._engine, backup, members, self._clock.wall_ns(), progress)
                return 1

            try:
                await self._fill(recover)
            except BaseException:  # a half-filled store must not become a new cluster
                self._empty = EmptyStore(former_cluster=backup.header.cluster_id)
                raise

    async def _step(self) -> None:
        """Make one start-up decision, such as to wait, open or restore, and carry it out."""
        match decision := decide(self._stored or self._empty, self._clock.monotonic_s()):
            case NewCluster():
                await self._engine.transact(partial(_begin, self._chance.randbytes(16).hex(), self._clock.wall_ns()))
                self._open()
                log.info(event("new cluster", id=self.cluster.id))
            case Survey(sources):
                self._empty.branches = await survey(self._session, sources)
                self._empty.surveyed = sources
            case Restore(sources):
                await self._restore(sources)
            case _:
                self._act(decision)

    async def _restore(self, sources: Sequence[Joiner]) -> None:
        ours = [joiner for joiner in self._empty.members if joiner.cluster_id == sources[0].cluster_id]
        folder = self._folder / "restore"

        async def from_copies(progress: Callable[[str], None]) -> int:
            found = await recover(
                self._engine, self._session, sources, ours, folder, self._gate.aside, progress, self._doubted
            )
            return len(found.paths)

        await self._fill(from_copies)

    async def _fill(self, fill: Callable[[Callable[[str], None]], Awaitable[int]]) -> None:
        """Fill the store and serve it. `fill` takes a progress callback, and returns how many files it used."""
        cluster, started = self.cluster, self._clock.monotonic_s()
        cluster.state = State.RESTORING

        def progress(detail: str) -> None:
            cluster.detail = detail

        try:
            files = await fill(progress)
        except BaseException:
            cluster.state, cluster.detail = State.WAITING, "the restore was interrupted"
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
        self._notify_open()
        self._load_datanodes()  # their timeouts start now
        self._serve()

    def _load_datanodes(self) -> None:
        self._registry.approvals.restore(self._engine.read(lambda txn: list(scan_approvals(txn))))
        self._registry.restore(
            self._engine.read(lambda txn: list(records.scan_nodes(txn))),
            self._clock.monotonic_s(),
            self._engine.read(lambda txn: list(records.scan_admitted(txn))),
        )

    def _serve(self) -> None:
        """Mark the cluster as open, with the ID and epoch in the store, so that requests are served."""
        record = self._engine.read(records.get_cluster)
        assert record is not None
        restored = self._engine.read(records.get_restored)
        self.cluster.opened(record.cluster_id, record.epoch, restored.until_ns if restored else None)
        self.safe_mode.load()
        self._stored = OpenStore()
        self._refusals.clear()


def _begin(cluster_id: str, now_ns: int, txn: Txn) -> None:
    records.begin_cluster(txn, cluster_id, now_ns)
    make_root(txn, now_ns)


def _voters(txn: ReadTxn, *, records_deaths: bool) -> dict[NodeId, str]:
    """Return the URLs, by ID, of the datanodes that can confirm the store: those that are not drained or dead.

    If the last commit is from a release that did not record deaths, the newest blocks show which datanodes were alive.
    """
    known = {record.node_id: record.url for record in records.scan_nodes(txn) if not record.drained and not record.dead}
    if records_deaths:
        return known
    newest = deque((record.nodes for _, record in records.scan_blocks(txn) if record.nodes), _LAST_BLOCKS)
    return {node: url for node, url in known.items() if any(node in holders for holders in newest)} or known
