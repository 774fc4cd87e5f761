"""Which requests are trusted without credentials.

That depends on where the namenode listens. A client's address, which a proxy or the swarm mesh hides, never grants
trust; on a container's join port it can only deny it.

    listens on       clients                               new datanodes and exporters
    loopback only    trusted until the first token exists  trusted until the first token exists
    anything else    need a token                          need the secret, an approval, or the join port
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from aiohttp import web

from dfslib.runtime.listeners import is_neighbour
from dfslib.server_urls import is_loopback
from dfslib.wire import routes

_FORWARDED: Final = ("Forwarded", "X-Forwarded-For", "X-Real-IP", "Via")
OWN_NAME: Final = "hostname"
"""As DFS_JOIN_HOST: this machine's name. Docker resolves it to a container's addresses in its own networks, and not to
those in the ingress network or on docker_gwbridge, which the host reaches. Only other containers are admitted."""


class Policy(NamedTuple):
    is_public: bool
    """Whether the namenode listens on anything but loopback."""
    needs_token: bool | None
    """Whether clients need a token. With None, they need one once the first token exists."""
    needs_approval: bool | None
    """Whether new servers without the secret need approval. With None, they need it once the first token exists."""
    join_host: str | None
    join_port: int | None
    has_secret: bool
    """Whether a cluster secret is set. If so, reaching the join port is not enough to admit a server: the operator has
    asked for more than trust in a network.
    """

    @classmethod
    def of(cls, settings: Mapping[str, Any]) -> Policy:
        is_public = not is_loopback(settings["DFS_HOST"])
        default = True if is_public else None
        auth, join = settings["DFS_AUTH"], settings["DFS_JOIN"]
        return cls(
            is_public,
            default if auth is None else auth,
            default if join is None else join,
            settings["DFS_JOIN_HOST"],
            settings["DFS_JOIN_PORT"],
            settings["DFS_SECRET_FILE"] is not None,
        )

    @property
    def extra_ports(self) -> tuple[tuple[str | None, int], ...]:
        host = socket.gethostname() if self.join_host == OWN_NAME else self.join_host
        return () if self.join_port is None else ((host, self.join_port),)

    def is_local(self, request: web.Request) -> bool:
        """Whether only this machine can have sent the request. With DFS_AUTH=required, none counts as local: that is
        the setting for a namenode behind a proxy, and a proxy need not add any header."""
        return not (self.is_public or self.needs_token or any(name in request.headers for name in _FORWARDED))

    def is_on_join_port(self, request: web.Request) -> bool:
        """Whether the request entered the cluster by the join port, also if another namenode has relayed it."""
        if self.has_secret or request.transport is None or routes.HEADER_PUBLIC in request.headers:
            return False
        if request.transport.get_extra_info("sockname")[1] != self.join_port:
            return False
        # Under Compose the container's network is a bridge, on which every process of the host reaches the port.
        return self.join_host != OWN_NAME or is_neighbour(request.transport.get_extra_info("peername")[0])
