"""Who has a cluster's tree mounted."""

from __future__ import annotations

from dfslib.client.older_namenodes import explained
from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpRequest, Transport, WrongServer
from dfslib.errors import NoSuchAddress, NotFound
from dfslib.wire import routes
from dfslib.wire.mounts import MountsBody


class MountInfo(Result, frozen=True):
    """A mount. `connected`: else it may still come back. `locks`: how many its programs hold.

    Unless `-o meta=sync` is set it has directories of its own, in which it completes changes itself and tells of them
    later. `directories`: how many there are now. `recalls`: how many others had it give back, since it was mounted or
    the namenode started; `fences`: how many of those it did not give back in time. `untold`: changes that it is still
    to tell, as it said last. `lost`: files to which something was done in vain, and no program has been told yet.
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


def mounts(transport: Transport) -> list[MountInfo]:
    """See `Administration.mounts`."""
    try:
        answer = transport.send(HttpRequest("GET", routes.CLUSTER_MOUNTS))
    except OSError as error:
        if isinstance(error.__cause__, (NoSuchAddress, NotFound, WrongServer)):
            raise explained(transport, error, "a list of mounts") from error.__cause__
        raise
    body = transport.decode(answer, MountsBody)
    return [MountInfo(**fields_of(one, MountInfo)) for one in body.mounts]
