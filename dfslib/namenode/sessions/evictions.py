"""Recently evicted mounts, so that `dfs status` can list them. They are kept in memory only."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

_KEPT_S: Final = 24 * 3600.0
"""Long enough for an operator to see in the morning what happened at night."""
_KEPT_MAX: Final = 100


class Eviction(NamedTuple):
    """The record of an evicted mount. `directories` counts its revoked exclusive leases, over all its evictions."""

    reason: str
    version: str
    directories: int
    at_s: float


class Evictions:
    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._by_name: dict[str, Eviction] = {}

    def add(self, mount: str, reason: str, version: str, directories: int) -> None:
        if (earlier := self._by_name.pop(mount, None)) is not None:
            directories += earlier.directories
        self._by_name[mount] = Eviction(reason, version, directories, self._monotonic())
        if len(self._by_name) > _KEPT_MAX:
            del self._by_name[next(iter(self._by_name))]

    def recent(self) -> Mapping[str, Eviction]:
        """Return the recent evictions by mount name."""
        since_s = self._monotonic() - _KEPT_S
        return {name: one for name, one in self._by_name.items() if one.at_s > since_s}
