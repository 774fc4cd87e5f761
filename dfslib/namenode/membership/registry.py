"""Who is in the cluster and in which state. A state machine without I/O: what is heard goes in, with the
time on a monotonic clock in seconds; states are a function of that."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final
from urllib.parse import urlsplit

from dfslib.errors import Fenced, Unavailable, UnknownNode
from dfslib.model import BLOCK_SIZE, NodeId, is_exporter
from dfslib.namenode.membership.incarnations import GONE_S, Admitted, Presence
from dfslib.namenode.membership.standings import Standings
from dfslib.namenode.namespace.records import AdmittedRecord, NodeRecord
from dfslib.runtime.clock_offset import ClockOffset
from dfslib.server_urls import place_of
from dfslib.wire.messages import HeartbeatRequest, JoinRequest

_SLOW_MIN_S: Final = 10.0
_SLOW_MAX_S: Final = 320.0
_BEAT_S: Final = 1.0
"""Heartbeats come about so far apart; a silence counts as no more than one."""
_PROMPT_S: Final = 2.0
"""Twice the time between two signs of life."""
_SETTLED_S: Final = 5.0
"""A datanode that is heard of for so long has done, or dropped, what it was sent before."""
_REPORT_APART_S: Final = 15.0
_REPORT_SHARE: Final = 20
"""Between two reports lie this many times the time that one takes."""
_BEATS_ALIVE: Final = 2
"""Heartbeats that show a process to be alive. One may still have been on its way when the process ended; the next one
is sent when that has been answered."""
_RIVALS_MAX: Final = 16
_COME_BACK_S: Final = 5.0
"""Datanodes that run have joined by then: they look for the namenode twice a second."""


class NodeState(enum.StrEnum):
    ALIVE = "alive"
    SUSPECT = "suspect"
    DRAINING = "draining"
    DEAD = "dead"


@dataclass
class Datanode:
    """What is known of one datanode. Sizes in bytes; `free` leaves out what it reserves."""

    id: NodeId
    url: str
    public_url: str
    capacity: int = 0
    used: int = 0
    free: int = 0
    blocks: int = 0
    stored_bytes: int = 0
    sent_bytes: int = 0
    """Since its process started."""
    last_seen_ns: int = 0
    heard_s: float = float("-inf")
    reported: bool = False
    """Has told all its blocks since it was away; before that it takes no new ones."""
    present: bool = False
    """Has joined since this namenode started."""
    leaving: bool = False
    ready: bool = False
    """Since its process started, the cluster has been whole with it."""
    drained: bool = False
    """An operator wants to take it away: its copies do not count, and nothing new goes there."""
    dead: bool = False
    """Written in the store as dead (deaths.py)."""
    full: bool = False
    """Refused a write for want of space; holds until a heartbeat."""
    taken: int = 0
    """Bytes that it has stored since it has told what is free; some of them it may have counted."""
    slow_until_s: float = float("-inf")
    """It kept a write waiting; until then writes avoid it."""
    slow_for_s: float = 0.0
    """How long it was avoided the last time; doubles as long as it stays slow."""
    lost: bool = False
    """Its connection broke, and nothing was heard since."""
    unsure: bool = False
    """A write to it was given up, or its copies were: it may have the blocks all the same. Its next report tells."""
    unsure_for_s: float = 0.0
    """How long it has been heard of regularly since."""
    report_began_s: float = float("-inf")
    report_took_s: float = 0.0
    beat_s: float = float("-inf")
    """When the last heartbeat came; `heard_s` also counts that one was being held."""
    version: str = ""
    refusal: str = ""
    refused_s: float = float("-inf")
    """Why and when it was last refused for its protocol version."""
    answered_s: float = float("-inf")
    """When it was answered last: what it tells next it has looked up since."""
    said: int = 0
    """The number in the signature of its last join, report or heartbeat: it makes them one after the other."""
    beat: int = 0
    """Counts what was heard, to tell a connection that broke from one that came after it."""
    incarnation: str = ""
    """Of the process that joined; empty if its volume could not record one."""
    joins: int = 0
    """Counts the processes that joined, to tell what one acknowledged from what its successor has."""
    clock: ClockOffset = field(default_factory=ClockOffset)
    rivals: dict[str, int] = field(default_factory=dict)
    """Other incarnations that asked for its place, and its `beat` when they came."""
    named_domain: str = ""
    """The failure domain that it reported, if any."""
    assumed_domain: str = ""
    """Until its next heartbeat: the domain to which another datanode of its domain has moved."""
    filesystem: str = ""
    """Equal for datanodes that share free space; empty if unknown."""
    downloading: Sequence[int] | None = ()
    """The blocks that its downloads needed at its last heartbeat; None if they may need any."""

    @property
    def pool(self) -> tuple[str, int]:
        """Equal for datanodes that share free space. Folders with quotas share a file system, but not its size."""
        return self.filesystem or self.id, self.capacity

    @property
    def domain(self) -> str:
        """Its failure domain."""
        return self.assumed_domain or self.own_domain

    @property
    def own_domain(self) -> str:
        """The domain that it reported last, or the host of its URL if it has never reported one."""
        return self.named_domain or self.host

    @property
    def room(self) -> int:
        """Bytes that are free, less what it has stored since it has told so."""
        return self.free - self.taken

    @property
    def is_full(self) -> bool:
        """Whether it has less than one block free, or less than 5% of a disk so small that a block is more."""
        return self.present and self.free <= min(BLOCK_SIZE - 1, self.capacity // 20)

    @property
    def has_ended(self) -> bool:
        """Whether its process was seen to end, and was not heard of since."""
        return self.lost or self.leaving

    @property
    def host(self) -> str:
        try:
            return urlsplit(self.url).hostname or self.url
        except ValueError:  # kept by a release that looked at no URL
            return self.url

    def refusal_at(self, now_s: float) -> str:
        """Why it is refused for its protocol version; empty if it is not, or has stopped asking."""
        return self.refusal if now_s - self.refused_s < _COME_BACK_S else ""

    def require_latest(self, number: int) -> None:
        """`number`: as `said`. Raises Unavailable for what was held up on its way until the datanode has given it up,
        and has said something later: nobody gets the answer, with the keys in it."""
        if number < self.said:
            raise Unavailable(f"datanode {self.id} has said something later since")

    def record(self) -> NodeRecord:
        return NodeRecord(
            self.id,
            self.url,
            self.public_url,
            self.capacity,
            self.used,
            self.blocks,
            self.last_seen_ns,
            self.drained,
            self.dead,
            self.named_domain,
        )


class Registry:
    """All datanodes that ever joined. Changed on the event loop alone; whoever asks in a thread gets a list of then."""

    def __init__(self, suspect_after_s: float, dead_after_s: float) -> None:
        self._suspect_after_s = suspect_after_s
        self.dead_after_s: Final = dead_after_s
        self._nodes: dict[NodeId, Datanode] = {}
        self._admitted: dict[NodeId, AdmittedRecord] = {}
        self._avoided: set[NodeId] = set()
        self.standings: Final = Standings()
        self.out_of_space_s = float("-inf")
        """When a write was last refused for lack of space."""

    def restore(self, records: Iterable[NodeRecord], now_s: float, admitted: Iterable[AdmittedRecord] = ()) -> None:
        """The datanodes known from before a restart: suspect, so that they have time to come back."""
        self._admitted = {record.node_id: record for record in admitted}
        for record in records:
            self._nodes[record.node_id] = Datanode(
                record.node_id,
                record.url,
                record.public_url,
                capacity=record.capacity,
                used=record.used,
                blocks=record.blocks,
                last_seen_ns=record.last_seen_ns,
                heard_s=now_s,
                lost=True,
                drained=record.drained,
                dead=record.dead,
                named_domain=record.domain,
            )

    def may_come_back(self, now_s: float) -> bool:
        """Whether this namenode has just started, and datanodes that ran before have not told it their blocks yet."""
        return any(
            not (node.reported or node.dead or node.drained) and now_s - node.heard_s < _COME_BACK_S
            for node in self._nodes.values()
        )

    def join(self, request: JoinRequest, url: str, now_s: float, now_ns: int) -> Datanode:
        """A datanode starts, or comes back. It is suspect until it has reported its blocks, unless this process was
        there all the time, drained or not, and only comes by another namenode of the group."""
        before = self._nodes.get(NodeId(request.node_id))
        joins = _count_joins(before, request)
        node = Datanode(
            NodeId(request.node_id),
            url,
            request.public_url or url,
            capacity=request.capacity,
            used=request.used,
            free=request.free,
            blocks=request.blocks,
            last_seen_ns=now_ns,
            heard_s=now_s,
            present=True,
            drained=before.drained if before else False,
            version=request.version,
            beat=before.beat + 1 if before else 1,
            incarnation=request.incarnation,
            joins=joins,
            reported=before is not None and before.joins == joins and self._is_there(before, now_s),
            named_domain=request.domain,
            filesystem=request.filesystem,
        )
        if before is not None and before.own_domain != node.domain:
            # After a reboot or a rename, the absent datanodes of the old domain are probably about to follow. Until
            # they join, one machine must not count as two.
            names = {before.own_domain, before.domain}  # they differ if it has missed an earlier reboot
            for other in self._nodes.values():
                if names & {other.own_domain, other.domain} and not self._is_there(other, now_s):
                    other.assumed_domain = node.domain
        self._nodes[node.id] = node
        return node

    def joined(self, node_id: str, incarnation: str) -> Datanode:
        """A datanode that has joined since this process started. Raises UnknownNode, or Fenced where another
        incarnation of it has."""
        node = self._nodes.get(NodeId(node_id))
        if node is None or not node.present:
            raise UnknownNode(f"datanode {node_id} has not joined")
        if node.incarnation != incarnation:
            raise Fenced(
                f"datanode {node_id} has been started anew at {node.url}, with this volume or a copy of it: this "
                "process is none of the cluster any more"
            )
        return node

    def admitted(self, node_id: str, now_s: float) -> Admitted | None:
        """The process of a datanode that was admitted last; None for a datanode that is new. Exporters are known, too:
        nobody else is given a key for one."""
        node = self._nodes.get(NodeId(node_id))
        if node is None:
            exporter = self._admitted.get(NodeId(node_id))
            return None if exporter is None else Admitted(exporter, "", Presence.UNSURE, "")
        record = self._admitted.get(node.id, AdmittedRecord(node.id))
        return Admitted(record, node.incarnation, self._presence(node, now_s), node.url)

    def asked_for(self, request: JoinRequest, now_s: float) -> Admitted | None:
        """The same, for a process that wants to be this datanode."""
        known, node = self.admitted(request.node_id, now_s), self._nodes.get(NodeId(request.node_id))
        if known is None or node is None:
            return known
        has_moved = known.record.incarnation in request.ancestors and request.url not in ("", node.url)
        if has_moved and not node.present and now_s - node.heard_s < _COME_BACK_S:
            return known._replace(presence=Presence.LATELY)  # this namenode has just started: the original may run
        if known.presence is not Presence.HERE:
            return known
        if request.incarnation not in node.rivals:
            for oldest in list(node.rivals)[: 1 - _RIVALS_MAX]:
                del node.rivals[oldest]
            node.rivals[request.incarnation] = node.beat
        is_heard = node.beat - node.rivals[request.incarnation] >= _BEATS_ALIVE
        return known if is_heard else known._replace(presence=Presence.LATELY)

    def remember(self, record: AdmittedRecord) -> None:
        """Who was admitted, and who was not. To be called in the step that has it written down."""
        self._admitted[record.node_id] = record

    def exporters(self) -> list[NodeId]:
        """Those who have shown a key."""
        return [node for node in self._admitted if is_exporter(node)]

    def _presence(self, node: Datanode, now_s: float) -> Presence:
        silent_s = now_s - node.heard_s
        if silent_s >= self.dead_after_s or (node.present and node.has_ended and silent_s >= GONE_S):
            return Presence.GONE
        if not node.present or node.has_ended or silent_s >= self._suspect_after_s:
            return Presence.UNSURE
        return Presence.HERE

    def heartbeat(self, request: HeartbeatRequest, now_s: float, now_ns: int) -> Datanode:
        """Raises UnknownNode where it must join, or join and report, first."""
        node = self.joined(request.node_id, request.incarnation)
        if not node.reported:
            raise UnknownNode(f"datanode {node.id} has not reported its blocks")
        node.capacity, node.used, node.free, node.blocks = (
            request.capacity,
            request.used,
            request.free,
            request.blocks,
        )
        node.stored_bytes, node.sent_bytes = request.stored_bytes, request.sent_bytes
        node.downloading = request.downloading
        node.leaving, node.ready = request.leaving, request.ready
        node.full, node.taken = False, 0
        if node.unsure:
            node.unsure_for_s += min(_BEAT_S, now_s - node.beat_s)
        node.beat_s = now_s
        node.clock.add(request.time_ms, now_ns, now_s)
        node.last_seen_ns, node.heard_s = now_ns, now_s
        node.lost, node.assumed_domain = False, ""
        node.beat += 1
        return node

    def lost(self, node_id: NodeId, beat: int) -> bool:
        """The connection of the heartbeat counted `beat` broke: suspect at once, unless it was heard since."""
        node = self._nodes.get(node_id)
        if node is None or node.beat != beat:
            return False
        node.lost = True
        return True

    def gave_up(self, node_id: NodeId) -> None:
        """A write to it was given up, or its copies were: it may have blocks that the metadata does not say it has."""
        if node := self._nodes.get(node_id):
            node.unsure, node.unsure_for_s = True, 0.0

    def wants_report(self, node: Datanode, now_s: float) -> bool:
        """Whether to have it report its blocks again: what it was given up for is over by now, and it has not
        spent much of its time on reports. Says so once."""
        apart_s = max(_REPORT_APART_S, _REPORT_SHARE * node.report_took_s)
        if not node.unsure or node.unsure_for_s < _SETTLED_S or now_s - node.report_began_s < apart_s:
            return False
        node.unsure = False
        return True

    def report(self, node: Datanode, now_s: float, *, first: bool, last: bool) -> None:
        """A page of its report has come."""
        node.heard_s = now_s
        if first:
            node.report_began_s = now_s
        if last:
            node.report_took_s = now_s - node.report_began_s
            node.reported = True

    def refused_for_space(self, node_id: NodeId) -> None:
        if node := self._nodes.get(node_id):
            node.full = True

    def slowed(self, node_id: NodeId, now_s: float) -> None:
        """It kept a write waiting: avoid it for a while, longer each time it does so again."""
        if node := self._nodes.get(node_id):
            lately = now_s < node.slow_until_s + 2 * node.slow_for_s
            node.slow_for_s = min(_SLOW_MAX_S, 2 * node.slow_for_s) if lately else _SLOW_MIN_S
            node.slow_until_s = now_s + node.slow_for_s

    def drain(self, node_id: NodeId, drained: bool) -> Datanode:
        """Raises UnknownNode."""
        node = self._nodes.get(node_id)
        if node is None:
            raise UnknownNode(f"there is no datanode {node_id}")
        node.drained = drained
        return node

    def forget(self, node_id: NodeId) -> None:
        self._nodes.pop(node_id, None)
        self._admitted.pop(node_id, None)

    def dismiss(self, node_id: NodeId) -> None:
        """It has to join anew before anything it says counts."""
        if node := self._nodes.get(node_id):
            node.present, node.lost = False, True

    def refused(self, node_id: NodeId, version: str, reason: str, now_s: float) -> bool:
        """Record that a datanode was refused for its protocol version, unless another process is serving as that
        datanode. Return whether this is news."""
        node = self._nodes.get(node_id)
        if node is None or self._is_there(node, now_s):
            return False
        is_news = node.refusal != reason
        node.version, node.refusal, node.refused_s = version, reason, now_s
        return is_news

    def state(self, node: Datanode, now_s: float) -> NodeState:
        silent_s = now_s - node.heard_s
        if now_s - max(node.heard_s, node.refused_s) >= self.dead_after_s:
            return NodeState.DEAD
        if node.lost or silent_s >= self._suspect_after_s or not node.reported:
            return NodeState.SUSPECT
        return NodeState.DRAINING if node.leaving or node.drained else NodeState.ALIVE

    def require_free(self, url: str, node_id: str, now_s: float) -> None:
        """Raises Unavailable where another datanode than this one is at the host and port of an address."""
        place = place_of(url)
        for node in self.all():
            is_there = node.id != node_id and place_of(node.url) == place
            if is_there and self.state(node, now_s) is NodeState.ALIVE:
                raise Unavailable(f"datanode {node.id} is at {url}")

    def is_writable(self, node: Datanode, now_s: float) -> bool:
        """Whether new blocks may go there: alive, and with space."""
        is_wanted = node.free > 0 and not node.full and node.id not in self._avoided
        return is_wanted and self.state(node, now_s) is NodeState.ALIVE

    @contextmanager
    def avoiding(self, node_id: NodeId) -> Iterator[None]:
        """Inside, no new block goes to this datanode, however often it joins. One caller at a time."""
        self._avoided.add(node_id)
        try:
            yield
        finally:
            self._avoided.discard(node_id)

    def is_slow(self, node: Datanode, now_s: float) -> bool:
        return now_s < node.slow_until_s

    @property
    def count(self) -> int:
        """Of all that are known."""
        return len(self._nodes)

    def all(self) -> list[Datanode]:
        return sorted(self._nodes.values(), key=attrgetter("url"))

    def get(self, node_id: NodeId) -> Datanode | None:
        return self._nodes.get(node_id)

    def alive(self, now_s: float) -> list[Datanode]:
        """Those to which reads and writes may go."""
        return [node for node in self.all() if self.state(node, now_s) is NodeState.ALIVE]

    def prompt(self, now_s: float) -> list[Datanode]:
        """Those of the live ones that readers are best sent to: one that has just been missed may hang, and whoever
        was sent there once has no other. All of them where none is better."""
        alive = self.alive(now_s)
        return [node for node in alive if now_s - node.heard_s < _PROMPT_S] or alive

    def readable(self, now_s: float) -> list[Datanode]:
        """Those that blocks can be fetched from: alive, or drained and still there."""
        return [node for node in self.all() if self._is_there(node, now_s)]

    def not_dead(self, among: Iterable[NodeId], now_s: float) -> list[NodeId]:
        """Those that are there or are waited for. One that was dead before this namenode started is neither."""
        known = filter(None, map(self.get, among))
        return [node.id for node in known if not node.dead and self.state(node, now_s) is not NodeState.DEAD]

    def awaited(self, now_s: float) -> list[Datanode]:
        """Those that take no blocks now because they are away, and that may be back soon."""
        away = (NodeState.SUSPECT, NodeState.DRAINING)
        return [one for one in self.all() if not (one.drained or one.dead) and self.state(one, now_s) in away]

    def _is_there(self, node: Datanode, now_s: float) -> bool:
        return self.state(node, now_s) in (NodeState.ALIVE, NodeState.DRAINING) and not node.leaving


def _count_joins(before: Datanode | None, request: JoinRequest) -> int:
    if before is None:
        return 1
    same = bool(request.incarnation) and request.incarnation == before.incarnation
    return before.joins if same else before.joins + 1
