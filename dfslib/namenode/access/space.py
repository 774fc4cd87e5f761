"""What a client may know about the cluster's space."""

from __future__ import annotations

from dfslib.namenode.operations.principal import Principal
from dfslib.wire.messages import DfBody


def space_seen_by(who: Principal, space: DfBody) -> DfBody:
    """Return the cluster's figures. A member learns only how much fits, and not what others store."""
    if not who.is_member:
        return space
    free = space.available
    return DfBody(capacity=free, used=0, free=free, available=free, bytes=0, files=0, directories=0, nodes=space.nodes)
