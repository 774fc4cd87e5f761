"""The request that lists a cluster's mounts."""

from __future__ import annotations

from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.mounts import MountsBody


class MountInfo(Result, frozen=True):
    """The state of one mount.

    Unless `-o meta=sync` is set, a mount holds exclusive leases on directories, applies changes there locally and
    flushes them later.

    - `connected`: if false, it may still reconnect.
    - `locks`, `directories`: how many file locks and directory leases it holds.
    - `recalls`: leases recalled for other clients since it was mounted or the namenode started.
    - `fences`: leases taken from it by eviction.
    - `untold`: its unflushed changes, as last reported.
    - `lost`: files with conflicts or errors that no program has been notified of.
    - `blocking_s`: how long other clients have been waiting for it, if that is unusually long.
    - `evicted`: why it was evicted within the last day, or "".
    """

    name: str
    connected: bool
    version: str
    locks: int
    directories: int
    recalls: int
    fences: int
    untold: int
    lost: int
    blocking_s: float = 0.0
    evicted: str = ""


def mounts(transport: Transport) -> list[MountInfo]:
    """Fetch the mounts that are connected or may reconnect."""
    answer = transport.send(HttpRequest("GET", routes.CLUSTER_MOUNTS))
    body = transport.decode(answer, MountsBody)
    return [MountInfo(**fields_of(one, MountInfo)) for one in body.mounts]
