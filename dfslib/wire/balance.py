"""JSON bodies about rebalancing. Sizes are in bytes."""

from __future__ import annotations

import msgspec


class DiskBody(msgspec.Struct, frozen=True):
    """A file system and the datanodes on it. `size` is the space available to blocks, used or free. `change` is what
    the plan adds to `used`; it is negative if the disk gives blocks away."""

    nodes: list[str]
    domain: str
    size: int
    used: int
    change: int


class BalanceBody(msgspec.Struct, frozen=True):
    """The response to `GET /cluster/balance`.

    `state` is `balanced`, `moving`, `waiting`, `limited` or `off`; `reason` explains the last three. `moved` and
    `moved_blocks` count since this namenode became the leader. `rate` is the current limit in bytes per second.
    """

    state: str
    reason: str
    to_move: int
    moved: int
    moved_blocks: int
    rate: int
    disks: list[DiskBody]
