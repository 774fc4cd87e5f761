"""The plan and the progress of rebalancing. Sizes are in bytes."""

from __future__ import annotations

from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.balance import BalanceBody


class DiskBalance(Result, frozen=True):
    """A file system and the ids of the datanodes on it. `size` is the space available to blocks, used or free. `change`
    is what the plan adds to `used`; it is negative if the disk gives blocks away."""

    nodes: tuple[str, ...]
    domain: str
    size: int
    used: int
    change: int


class Balance(Result, frozen=True):
    """The progress of disk rebalancing.

    `state` is `balanced`, `moving`, `waiting`, `limited` or `off`; `reason` explains the last three. `moved` and
    `moved_blocks` count since the namenode became the leader. `rate` is the current limit in bytes per second.
    """

    state: str
    reason: str
    to_move: int
    moved: int
    moved_blocks: int
    rate: int
    disks: tuple[DiskBalance, ...]


def balance(transport: Transport) -> Balance:
    """Fetch the plan and the progress of disk rebalancing."""
    body = transport.decode(
        transport.send(HttpRequest("GET", routes.CLUSTER_BALANCE, server_message=True)), BalanceBody
    )
    disks = tuple(DiskBalance(**(fields_of(disk, DiskBalance) | {"nodes": tuple(disk.nodes)})) for disk in body.disks)
    return Balance(**(fields_of(body, Balance) | {"disks": disks}))
