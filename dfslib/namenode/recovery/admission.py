"""Whom a store that has metadata speaks to: nobody before its datanodes have shown that it is no old copy of itself."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from dfslib.errors import Unavailable
from dfslib.model import NodeId
from dfslib.namenode.cluster import Cluster
from dfslib.namenode.log.tail import LogTail
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn
from dfslib.namenode.metadata.history import UNKNOWN_RUN, Kinship
from dfslib.namenode.namespace import records
from dfslib.namenode.recovery.comparing import Comparing
from dfslib.namenode.recovery.opening import Joiner
from dfslib.namenode.recovery.quorum import HOW_TO_OPEN, Heard, Known, Outdated, Quorum, Serve, Undecided, Verdict
from dfslib.runtime.logs import event
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.positions import parse_position

log = logging.getLogger("dfs.checkpoint")

_COMES_S: Final = 10.0
"""Datanodes try to join every half second: one that has not come for so long is gone, or was taken elsewhere."""
_OTHERS_S: Final = 3.0
"""Once half of them agree, the others have this long. One that calls a host which was down pauses for up to 2.5 s."""
_LAST_BLOCKS: Final = 20
"""A datanode that was there got one of so many blocks, unless each lies on few of a great many."""
_REFUSED_MAX: Final = 100
"""That are remembered: anybody may come."""


class _Refused(NamedTuple):
    joiner: Joiner
    detail: str
    at_s: float


class Admission:
    def __init__(
        self,
        session: PeerSession,
        engine: MetadataEngine,
        tail: LogTail,
        cluster: Cluster,
        folder: Path,
        monotonic: Callable[[], float],
    ) -> None:
        self._engine = engine
        self._cluster = cluster
        self._comparing = Comparing(session, engine, tail, cluster, folder)
        self._monotonic = monotonic
        self._quorum: Quorum | None = None
        self._others_s = 0.0
        self._agreed_s: float | None = None
        """Since when half of the datanodes agree."""
        self._refused: dict[NodeId, _Refused] = {}
        """Datanodes that came after the store was opened, and have what it has not and could not have."""

    async def close(self) -> None:
        await self._comparing.close()

    @property
    def is_waiting(self) -> bool:
        """Whether there is metadata that is not served yet."""
        return self._quorum is not None

    @property
    def refusals(self) -> str:
        """Whom an open store refuses, and what to do, for people; empty where it refuses nobody that still comes."""
        now_s = self._monotonic()
        refused = [one.detail for one in self._refused.values() if now_s - one.at_s < _COMES_S]
        return f"{'; '.join(refused)}; {HOW_TO_OPEN}" if refused else ""

    def begin(self, *, has_log_copy: bool) -> None:
        """For a store that has just been opened: `decide` tells whom it waits for, if anybody. `has_log_copy`: a single
        datanode may have the last commits that were acknowledged, and need not be among the first to come."""
        self._others_s = _OTHERS_S if has_log_copy else 0.0
        writes_deaths = self._engine.history.head.run != UNKNOWN_RUN
        self._quorum = Quorum(self._engine.read(lambda txn: _counted(txn, writes_deaths=writes_deaths)))

    def decide(self) -> Verdict:
        """Whether a store that waits may be served now."""
        assert self._quorum is not None
        verdict = self._quorum.decide()
        if isinstance(verdict, Serve) and not self._quorum.has_heard_all:
            if self._agreed_s is None:
                self._agreed_s = self._monotonic()
            if self._monotonic() - self._agreed_s < self._others_s:
                return Undecided("half of the datanodes have come; one with later changes may be on its way")
        return verdict

    def opened(self) -> None:
        """The store is served, and with it whoever was refused before that."""
        self._quorum = None
        self._refused.clear()

    async def judge(self, joiner: Joiner) -> Verdict:
        """What a datanode of this cluster makes of the store. Raises Unavailable where it is not to join, or cannot be
        compared now; InvalidArgument."""
        return self._verdict(joiner, await self._comparing.compare(joiner, is_trusted=True))

    async def judge_doubted(self, joiner: Joiner) -> Verdict:
        """As `judge`, of one for whose word the store is not given up."""
        if joiner.epoch > self._cluster.epoch:
            met = f"has met epoch {joiner.epoch}, which the metadata here has not"
            heard = Heard(Kinship.LATER, f"datanode {joiner.node[:8]} at {joiner.url} {met}")
        else:
            heard = await self._comparing.compare(joiner, is_trusted=False)
        detail = f"{heard.detail} (so says {joiner.node}, and nobody has vouched for it: see docs/security.md)"
        return self._verdict(joiner, Heard(heard.place, detail, is_doubted=True))

    def _verdict(self, joiner: Joiner, heard: Heard) -> Verdict:
        if self._quorum is not None:
            self._quorum.hear(joiner, heard)
            verdict = self.decide()
            if isinstance(verdict, Serve) and heard.place is not Kinship.PAST:  # the others' word does not let it in
                return Undecided(heard.detail)
            return verdict
        before = self._refused.pop(joiner.node, None)
        if heard.place is Kinship.LATER and not heard.is_doubted:
            return Outdated(heard.detail)
        if heard.place is not Kinship.PAST:
            if len(self._refused) == _REFUSED_MAX:
                del self._refused[next(iter(self._refused))]
            self._refused[joiner.node] = _Refused(joiner, heard.detail, self._monotonic())
            if before is None or before.joiner != joiner:
                log.critical(event("datanode refused", reason=heard.detail, action="a person has to choose"))
            parted = "this namenode and another one have both gone on: " if heard.place is Kinship.APART else ""
            raise Unavailable(parted + heard.detail)
        return Serve()

    def agrees(self, position: str) -> bool:
        """Whether a datanode that has joined was brought nothing by another namenode since; it tells with each
        heartbeat. Raises InvalidArgument."""
        if not position:
            return True
        parsed = parse_position(position)
        return self._comparing.place(parsed) is Kinship.PAST or self._comparing.was_dropped(parsed)


def _counted(txn: ReadTxn, *, writes_deaths: bool) -> list[Known]:
    """The datanodes that are to be heard. Not `writes_deaths`: the last commit is of a release that did not write down
    who was dead; the last blocks that it wrote tell who was there."""
    known = [
        Known(record.node_id, record.url)
        for record in records.scan_nodes(txn)
        if not record.drained and not record.dead
    ]
    if writes_deaths:
        return known
    written = deque((record.nodes for _, record in records.scan_blocks(txn) if record.nodes), _LAST_BLOCKS)
    there = set(chain.from_iterable(written))
    return [one for one in known if one.node in there] or known
