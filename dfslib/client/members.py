"""Who is a datanode of a cluster, who waits to be one, and who is kept out."""

from __future__ import annotations

from dfslib.client.operations import query
from dfslib.client.results import Result
from dfslib.client.transport import HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.members import MembersBody


class MemberInfo(Result, frozen=True):
    """A datanode, or who wants to be one. `state`: `alive`, `suspect`, `draining` or `dead`; `waiting`; `approved`,
    until it has joined; `revoked`. `url`: of one that has never joined its address. `root`: from which root key its own
    one comes, or "". `since`: when it showed that key, or came to this state; seconds since the epoch. `asks`: it waits
    to be let in. `blocks`, `used` (in bytes): what it stores."""

    id: str
    url: str
    state: str
    root: str
    since: float | None
    blocks: int
    used: int
    asks: bool


def members(transport: Transport) -> list[MemberInfo]:
    """See `Administration.datanodes`."""
    return _ask(transport, HttpRequest("GET", routes.CLUSTER_NODES, own_words=True))


def approve(transport: Transport, node: str) -> list[MemberInfo]:
    """See `Administration.approve`."""
    target = f"{routes.CLUSTER_APPROVE}?{query(node=node)}"
    return _ask(transport, HttpRequest("POST", target, filename=node, own_words=True))


def revoke(transport: Transport, node: str, *, force: bool) -> list[MemberInfo]:
    """See `Administration.revoke`."""
    target = f"{routes.CLUSTER_REVOKE}?{query(node=node, force=force)}"
    return _ask(transport, HttpRequest("POST", target, filename=node, own_words=True))


def _ask(transport: Transport, request: HttpRequest) -> list[MemberInfo]:
    body = transport.decode(transport.send(request), MembersBody)
    return [
        MemberInfo(one.id, one.url, one.state, one.root, one.since, one.blocks, one.used, one.asks)
        for one in body.nodes
    ]
