"""The namenodes of a group: who there is, who joins, who goes, who leads."""

from __future__ import annotations

from dfslib.client.operations import query
from dfslib.client.results import NamenodeInfo, namenodes_of_body
from dfslib.client.transport import CHANGE_ANSWER_S, HttpRequest, Transport
from dfslib.wire import routes
from dfslib.wire.group import GroupBody


def namenodes(transport: Transport) -> list[NamenodeInfo]:
    """See `Administration.namenodes`."""
    answer = transport.send(HttpRequest("GET", routes.CLUSTER_NAMENODES, own_words=True))
    return list(namenodes_of_body(transport.decode(answer, GroupBody)))


def add(transport: Transport, number: int, url: str) -> list[NamenodeInfo]:
    """See `Administration.add_namenode`."""
    return _change(transport, routes.CLUSTER_NAMENODES_ADD, f"{number}@{url}")


def remove(transport: Transport, number: int) -> list[NamenodeInfo]:
    """See `Administration.remove_namenode`."""
    return _change(transport, routes.CLUSTER_NAMENODES_REMOVE, str(number), frozenset({"ENOENT"}))


def transfer(transport: Transport, number: int) -> list[NamenodeInfo]:
    """See `Administration.transfer_leadership`."""
    return _change(transport, routes.CLUSTER_NAMENODES_TRANSFER, str(number))


def _change(
    transport: Transport, path: str, namenode: str, done_codes: frozenset[str] = frozenset()
) -> list[NamenodeInfo]:
    """Each may be asked twice. Who has led before does not know how it stands behind it: so that is asked anew."""
    target = f"{path}?{query(namenode=namenode)}"
    answer_s = max(transport.timeout_s, CHANGE_ANSWER_S)  # who leads finishes its uploads first
    transport.send(
        HttpRequest("POST", target, filename=namenode, own_words=True, done_codes=done_codes, answer_timeout_s=answer_s)
    )
    return namenodes(transport)
