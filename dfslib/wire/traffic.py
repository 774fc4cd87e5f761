"""The body of `GET /cluster/traffic`."""

from __future__ import annotations

import msgspec


class ClientTraffic(msgspec.Struct, frozen=True):
    """The request and byte counters of one token or one mount. For a mount, `token` is the id of the token it uses."""

    id: str
    name: str
    requests: int
    read_bytes: int
    written_bytes: int
    token: str = ""


class TrafficBody(msgspec.Struct, frozen=True):
    """Request and byte counters per token and per mount, for the last `uptime_s` seconds.

    A token's counters include the traffic of the mounts that use it.
    """

    uptime_s: float
    tokens: list[ClientTraffic]
    mounts: list[ClientTraffic]
