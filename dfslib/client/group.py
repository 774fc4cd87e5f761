"""Requests that list a group's namenodes, change its membership and transfer leadership."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from dfslib.client.operations import query
from dfslib.client.results import NamenodeInfo, namenodes_of_body
from dfslib.client.transport import CHANGE_ANSWER_S, HttpAnswer, HttpRequest, NoAnswer, Transport
from dfslib.errors import Unavailable
from dfslib.wire import routes
from dfslib.wire.group import GroupBody

_LIST: Final = HttpRequest("GET", routes.CLUSTER_NAMENODES, server_message=True)


def namenodes(transport: Transport) -> list[NamenodeInfo]:
    """Fetch the group's namenodes with their roles and log positions."""
    return _listed(transport, transport.send(_LIST))


def add(transport: Transport, number: int, url: str) -> list[NamenodeInfo]:
    """Add a running, empty namenode to the group."""
    _change(transport, routes.CLUSTER_NAMENODES_ADD, f"{number}@{url}")
    return namenodes(transport)


def remove(transport: Transport, number: int) -> list[NamenodeInfo]:
    """Remove a namenode from the group, and return the remaining ones."""
    has_one_address = len(transport.urls) == 1
    before = namenodes(transport) if has_one_address else []
    _change(transport, routes.CLUSTER_NAMENODES_REMOVE, str(number), frozenset({"ENOENT"}))
    if not has_one_address:
        return namenodes(transport)
    try:
        return _listed(transport, transport.attempt(_LIST))
    except (NoAnswer, Unavailable):  # the client's only URL may be that of the removed namenode
        return [one for one in before if one.id != number]


def transfer(transport: Transport, number: int) -> list[NamenodeInfo]:
    """Make namenode `number` the group's leader."""
    _change(transport, routes.CLUSTER_NAMENODES_TRANSFER, str(number))
    answer = transport.send(_LIST)
    # The namenode that forwarded this request may be the old leader, which is restarting. Wait for it, because the next
    # command may have no other address.
    if routes.HEADER_LEADER in answer.headers:
        with suppress(OSError):  # the transfer has succeeded anyway
            transport.send(HttpRequest("GET", f"{routes.HEALTHZ}?{routes.READY}"))
            answer = transport.send(_LIST)
    return _listed(transport, answer)


def _listed(transport: Transport, answer: HttpAnswer) -> list[NamenodeInfo]:
    return list(namenodes_of_body(transport.decode(answer, GroupBody)))


def _change(transport: Transport, path: str, namenode: str, done_codes: frozenset[str] = frozenset()) -> None:
    """Send an idempotent request that changes the namenode group's membership or leader.

    The response has no body, because a namenode that has just stepped down does not know the group's new state.
    """
    target = f"{path}?{query(namenode=namenode)}"
    answer_s = max(transport.timeout_s, CHANGE_ANSWER_S)  # the leader finishes its uploads first
    transport.send(
        HttpRequest(
            "POST", target, filename=namenode, server_message=True, done_codes=done_codes, answer_timeout_s=answer_s
        )
    )
