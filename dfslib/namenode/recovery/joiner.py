"""What a datanode says about its metadata when it asks to join."""

from __future__ import annotations

from typing import NamedTuple

from dfslib.model import NodeId


class Joiner(NamedTuple):
    """A datanode that asks to join.

    `cluster_id` is empty on a new volume. `epoch` is the last one it has seen. `position` is the newest commit it has
    ever received, or empty if it does not know.
    """

    node: NodeId
    url: str
    cluster_id: str
    epoch: int
    position: str = ""
