"""Traffic by client: the counters behind `dfs top`."""

from __future__ import annotations

from dfslib.client.results import Result, fields_of
from dfslib.client.transport import HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.traffic import TrafficBody


class ClientCounters(Result, frozen=True):
    """The counters of a token or a mount. `token` is, for a mount, the id of its token."""

    id: str
    name: str
    requests: int
    read_bytes: int
    written_bytes: int
    token: str


class Traffic(Result, frozen=True):
    """The request and byte counters of each token and each mount, over the last `uptime_s` seconds.

    A token's counters include the traffic of the mounts that use it.
    """

    uptime_s: float
    tokens: tuple[ClientCounters, ...]
    mounts: tuple[ClientCounters, ...]


def traffic(transport: Transport) -> Traffic:
    """Fetch the request and byte counters of each token and mount."""
    body = transport.decode(transport.send(HttpRequest("GET", routes.CLUSTER_TRAFFIC)), TrafficBody)
    tokens, mounts = (
        tuple(ClientCounters(**fields_of(row, ClientCounters)) for row in rows) for rows in (body.tokens, body.mounts)
    )
    return Traffic(body.uptime_s, tokens, mounts)
