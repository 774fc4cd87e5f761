"""The body of `GET /cluster/traffic`."""

from __future__ import annotations

import msgspec


class ClientTraffic(msgspec.Struct, frozen=True):
    """The counters of a token or a mount. `token` is, for a mount, the id of its token."""

    id: str
    name: str
    requests: int
    read_bytes: int
    written_bytes: int
    token: str = ""


class TrafficBody(msgspec.Struct, frozen=True):
    """Request and byte counters by token and by mount, for the last `uptime_s`. A token's include its mounts'."""

    uptime_s: float
    tokens: list[ClientTraffic]
    mounts: list[ClientTraffic]
