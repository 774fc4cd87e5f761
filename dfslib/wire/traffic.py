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
    """Counters that began `uptime_s` ago. A token's counters include those of its mounts."""

    uptime_s: float
    tokens: list[ClientTraffic]
    mounts: list[ClientTraffic]
