"""Requests that list, approve and revoke the datanodes of a cluster."""

from __future__ import annotations

from dfslib.client.operations import query
from dfslib.client.results import Result
from dfslib.client.transport import HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.members import MembersBody


class MemberInfo(Result, frozen=True):
    """A datanode that belongs to the cluster or has asked to join.

    - `state`: `alive`, `suspect`, `draining`, `dead`, `waiting`, `approved` (but not joined yet) or `revoked`.
    - `url`: its URL, or its address if it has never joined.
    - `root`: the name of the root key from which its key is derived, or "".
    - `since`: when it presented that key or entered this state, in seconds since the epoch.
    - `blocks`, `used`: the blocks and bytes that it stores.
    - `asks`: whether it is waiting for approval.
    """

    id: str
    url: str
    state: str
    root: str
    since: float | None
    blocks: int
    used: int
    asks: bool


def members(transport: Transport) -> list[MemberInfo]:
    """Fetch all datanodes, including waiting and revoked ones."""
    return _ask(transport, HttpRequest("GET", routes.CLUSTER_NODES, server_message=True))


def approve(transport: Transport, node: str) -> list[MemberInfo]:
    """Let a waiting datanode join the cluster."""
    target = f"{routes.CLUSTER_APPROVE}?{query(node=node)}"
    return _ask(transport, HttpRequest("POST", target, filename=node, server_message=True))


def revoke(transport: Transport, node: str, *, force: bool) -> list[MemberInfo]:
    """Ban a datanode from the cluster. `force` allows that even if it holds a block's last replica."""
    target = f"{routes.CLUSTER_REVOKE}?{query(node=node, force=force)}"
    return _ask(transport, HttpRequest("POST", target, filename=node, server_message=True))


def _ask(transport: Transport, request: HttpRequest) -> list[MemberInfo]:
    body = transport.decode(transport.send(request), MembersBody)
    return [
        MemberInfo(one.id, one.url, one.state, one.root, one.since, one.blocks, one.used, one.asks)
        for one in body.nodes
    ]
