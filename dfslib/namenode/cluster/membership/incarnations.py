"""Decides which process is the datanode when several join with one id, after a volume was copied, restored or moved.
Pure.

A joining process reports its incarnation and those of the earlier processes on its volume. A process that descends from
the last admitted one has the same volume, or a copy made while that one ran, and replaces it unless it is still alive.
Any other process has an older or diverged copy of the volume. Two such copies under one id would each lack blocks that
the other acknowledged, so only one is admitted and they cannot take turns.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import NodeId
from dfslib.tree.records import AdmittedRecord
from dfslib.wire.messages import JoinRequest

GONE_S: Final = 15.0
"""After a datanode's process exits, an older copy of its volume must wait this long to replace it. The datanode may
only be restarting.
"""
_REFUSED_MAX: Final = 16
"""How many refused copies of one volume are remembered."""
_ADDED_AFTER: Final = 50
"""A refused copy is recorded again after this many starts. Volumes remember twice as many ancestors."""


class Presence(enum.Enum):
    """Whether the last admitted process is still running."""

    HERE = enum.auto()
    """It has sent heartbeats since its rival first tried to join."""
    LATELY = enum.auto()
    """It sent a heartbeat recently, but none since the rival appeared. It may have exited between two heartbeats."""
    UNSURE = enum.auto()
    """It is unreachable, but may return at any moment."""
    GONE = enum.auto()


class Verdict(enum.Enum):
    ADMITTED = "admitted"
    LATER = "later"
    """The process should retry; the answer will be clear soon."""
    REFUSED = "refused"


class Decision(NamedTuple):
    """The outcome of a join. `admitted` must be committed before the verdict is sent. `reason` is shown to operators;
    an admission has one only if it is unusual.
    """

    verdict: Verdict
    admitted: AdmittedRecord
    reason: str = ""


class Admitted(NamedTuple):
    """What the namenode knows about the last admitted process of a datanode.

    `current` is the incarnation of the process that joined last, or empty if its volume could not record one. `url` is
    its last known address.
    """

    record: AdmittedRecord
    current: str
    presence: Presence
    url: str


def admit_new(request: JoinRequest) -> Decision:
    """Admit a process whose datanode id has never been seen."""
    return Decision(Verdict.ADMITTED, _admit(AdmittedRecord(NodeId(request.node_id)), request))


def decide(request: JoinRequest, known: Admitted) -> Decision:
    """Admit, defer or refuse a process that joins with a datanode id that has joined before."""
    record = known.record
    here = known.presence in (Presence.HERE, Presence.LATELY)
    if not request.incarnation:
        if here and known.current:
            return Decision(Verdict.LATER, record, f"datanode {record.node_id} runs at {known.url}")
        return Decision(Verdict.ADMITTED, record)  # its volume is not writable
    own = {request.incarnation, *request.ancestors}
    ended = request.ancestors[-request.ended :] if request.ended else []
    if not record.incarnation or record.incarnation in (request.incarnation, *ended):
        return Decision(Verdict.ADMITTED, _admit(record, request))
    was_refused = not own.isdisjoint(record.refused)
    if record.incarnation in own and not was_refused and known.presence is not Presence.HERE:
        if known.presence is Presence.LATELY:
            reason = f"datanode {record.node_id} was at {known.url} a moment ago: waiting to see if it has stopped"
            return Decision(Verdict.LATER, record, reason)
        return Decision(Verdict.ADMITTED, _admit(record, request))
    remedy = f"run `dfs forget {record.node_id[:8]}` and restart this one"
    may_follow = request.starts < record.starts and not was_refused
    if known.presence is Presence.HERE or (here and not may_follow):
        return Decision(
            Verdict.REFUSED,
            _refuse(record, request),
            f"datanode {record.node_id} runs at {known.url}, with another copy of this volume: stop one of the two. To "
            f"run both, give this one an empty directory; to use this one instead, stop the other one, {remedy}",
        )
    if not may_follow:
        return Decision(
            Verdict.REFUSED,
            _refuse(record, request),
            f"this is another copy of the volume of datanode {record.node_id}, which last ran at {known.url}: start "
            f"that one. To use this one instead, {remedy}",
        )
    if known.presence is not Presence.GONE:
        return Decision(
            Verdict.LATER,
            record,
            f"this is an older copy of the volume of datanode {record.node_id}, which was at {known.url} a moment ago: "
            "it will be admitted if that one does not come back",
        )
    superseded = replace(record, refused=_newest([*record.refused, record.incarnation]))
    return Decision(Verdict.ADMITTED, _admit(superseded, request), "an older copy of its volume")


def _admit(record: AdmittedRecord, request: JoinRequest) -> AdmittedRecord:
    return replace(record, incarnation=request.incarnation, starts=request.starts)


def _refuse(record: AdmittedRecord, request: JoinRequest) -> AdmittedRecord:
    """Return the admission `record` with the requester added to its list of refused copies of the volume.

    One incarnation (process id) identifies all later processes on that copy, and on copies made from it, for as long as
    they list it as an ancestor. A newer incarnation is added before they would forget it.
    """
    lately = {request.incarnation, *request.ancestors[-_ADDED_AFTER:]}
    if not lately.isdisjoint(record.refused):
        return record
    return replace(record, refused=_newest([*record.refused, request.incarnation]))


def _newest(refused: Sequence[str]) -> list[str]:
    return list(refused[-_REFUSED_MAX:])
