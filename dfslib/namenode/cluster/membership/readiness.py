"""Decides when a restarted datanode is ready, so that a rolling update may stop the next one. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from dfslib.namenode.cluster.membership.registry import NodeState

_REJOINED_S: Final = 10.0
"""This long after a namenode restart, all running datanodes have rejoined and reported whether they are ready."""


class Other(NamedTuple):
    """The state of one of the other datanodes, as input for deciding whether a restarted datanode is ready.

    `ready` says that it has been declared ready since its process started, and `refused` that it speaks another
    protocol version.
    """

    state: NodeState
    leaving: bool
    ready: bool
    refused: bool = False


def is_ready(others: Iterable[Other], *, repairing: bool, up_s: float) -> bool:
    """Return whether a datanode is ready: no other one is temporarily away, and no repair is pending.

    `up_s` is the namenode's uptime. If no other datanode is ready, as when all start at once, repair is not waited for:
    there is no update to hold back, and the swarm mesh routes no client to a datanode that is not ready. A dead
    datanode is not waited for, since its blocks are repaired by then or cannot be. Nor is one that is refused for its
    version, since it is waiting for this very update.
    """
    seen = list(others)
    if any(other.refused for other in seen):
        return True
    away = any(other.leaving or other.state is NodeState.SUSPECT for other in seen)
    if not any(other.ready and other.state is NodeState.ALIVE for other in seen):
        return not away or up_s >= _REJOINED_S
    return not away and not repairing
