"""Who has a cluster's tree mounted."""

from __future__ import annotations

from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.mounts import MountsBody


class MountInfo(Result, frozen=True):
    """A mount. `connected`: else it may still come back. `locks`: how many its programs hold.

    Unless `-o meta=sync` is set it holds exclusive leases on directories, applies changes there locally and flushes
    them later. `directories`: how many it holds now. `recalls`: how many others had it return, since it was mounted or
    the namenode started; `fences`: how many were taken from it by eviction. `untold`: its unflushed changes, as it last
    reported. `lost`: files with conflicts or errors that no program has been notified of. `blocking_s`: how long others
    have been waiting for it, if that is unusually long. `evicted`: why it was evicted within the last day, or "".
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
    """See `Administration.mounts`."""
    answer = transport.send(HttpRequest("GET", routes.CLUSTER_MOUNTS))
    body = transport.decode(answer, MountsBody)
    return [MountInfo(**fields_of(one, MountInfo)) for one in body.mounts]
