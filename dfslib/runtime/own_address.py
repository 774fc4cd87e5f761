"""Determines the URL that a server advertises: the configured one, or its local address on the route to the namenode.

Peers on the same network can reach that address too. The namenode cannot determine it, because behind a swarm service's
virtual IP every caller appears to be the load balancer.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlsplit

from dfslib.server_urls import server_url, with_scheme

_WILDCARDS: Final = frozenset({"", "0.0.0.0", "::", "[::]", "*"})


@dataclass(frozen=True)
class Addresses:
    """The addresses that a server advertises. If `url` is "", it is built from the local address, port and scheme."""

    port: int
    url: str
    public_url: str
    scheme: str = "http"

    @classmethod
    def of(cls, values: Mapping[str, Any], env: Mapping[str, str], scheme: str) -> Addresses:
        """Build the addresses from the settings `values`, parsed from `env`. `scheme` is the public URL's default."""
        port: int = values["DFS_PORT"]
        public_url: str = values["DFS_PUBLIC_URL"] or ""
        if public_url and "://" not in env["DFS_PUBLIC_URL"]:
            public_url = with_scheme(public_url, scheme)
        url = advertised_url(values["DFS_ADVERTISE_HOST"], values["DFS_HOST"], port, scheme)
        return cls(port, url, public_url, scheme)

    async def url_towards(self, namenode_url: str) -> str:
        """Return `url` if set, and otherwise a URL with the current local address, or "" without a route.

        The address is looked up on every call, because the machine may have moved to another network.
        """
        if self.url or not (address := await own_address(namenode_url)):
            return self.url
        return server_url(address, self.port, self.scheme)


def advertised_url(advertise_host: str | None, host: str, port: int, scheme: str = "http") -> str:
    """Return the configured URL for peers, or "" if it depends on the route to the namenode."""
    chosen = advertise_host or ("" if host in _WILDCARDS else host)
    return server_url(chosen, port, scheme) if chosen else ""


async def own_address(namenode_url: str) -> str:
    """Return this machine's address on the route to the namenode, preferring IPv4, or "" if there is no route.

    No packet is sent: the kernel chooses the address as it would for a connection.
    """
    parts = urlsplit(namenode_url)
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            found = await asyncio.get_running_loop().getaddrinfo(
                parts.hostname, parts.port or 80, family=family, type=socket.SOCK_DGRAM
            )
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect(found[0][4])
                return str(probe.getsockname()[0])
        except OSError:  # the join fails for the same reason, and reports it
            continue
    return ""
