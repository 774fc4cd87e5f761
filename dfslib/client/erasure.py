"""Requests for erasure coding policies and their progress. Sizes are in bytes."""

from __future__ import annotations

import os

from dfslib.client import remote_paths
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import Result, fields_of
from dfslib.client.transport import CHANGE_ANSWER_S, HttpAnswer, HttpRequest, Repeat, Transport
from dfslib.wire import routes
from dfslib.wire.attributes import exact_bytes
from dfslib.wire.erasure import ErasureBody, ErasurePolicyBody


class ErasurePolicy(Result, frozen=True):
    """Data below `path` is encoded with `scheme` once it has been unchanged for `after_s` seconds.

    It then `survives` the loss of that many failure domains. Files that ask for more replicas than `replaces`, a number
    or `all`, stay replicated. `problem` says why nothing can be encoded now, or is empty.
    """

    path: str
    scheme: str
    survives: int
    after_s: int
    replaces: str
    problem: str
    encoded_bytes: int
    waiting_bytes: int


class ErasureStatus(Result, frozen=True):
    """Some policies, sorted by path, and the state of erasure coding in the whole cluster.

    The counts come from a background scan, and are out of date unless `counted`. `encoded_bytes` of data take
    `stored_bytes` on disk, `saved_bytes` less than replicas would. Other data is `waiting` to be encoded, too `recent`,
    in files too `small`, or `decoding` back to replicas. Degraded stripes lack a shard but can be read.
    `default_scheme` is the widest that the failure `domains` allow, or empty. `rate` is the limit in bytes per second.
    """

    policies: tuple[ErasurePolicy, ...]
    counted: bool
    stripes: int
    encoded_bytes: int
    stored_bytes: int
    saved_bytes: int
    waiting_bytes: int
    recent_bytes: int
    small_bytes: int
    decoding_bytes: int
    degraded_stripes: int
    unreadable_stripes: int
    domains: int
    default_scheme: str
    rate: int


def status(transport: Transport, path: RemotePath) -> ErasureStatus:
    body = transport.decode(_send(transport, "GET", path), ErasureBody)
    return ErasureStatus(**fields_of(body, ErasureStatus) | {"policies": tuple(map(_policy_of, body.policies))})


def enable(
    transport: Transport, path: RemotePath, scheme: str | None, after_s: int | None, force: bool
) -> ErasurePolicy:
    answer = _send(transport, "PUT", path, query(scheme=scheme, after_s=after_s, force=force))
    return _policy_of(transport.decode(answer, ErasurePolicyBody))


def disable(transport: Transport, path: RemotePath) -> None:
    _send(transport, "DELETE", path)


def _send(transport: Transport, method: str, path: RemotePath, text: str = "") -> HttpAnswer:
    request = HttpRequest(
        method,
        remote_paths.target(path, text, routes.ERASURE),
        repeat=Repeat.ALWAYS if method == "GET" else Repeat.ONCE,
        filename=os.fspath(path),
        server_message=True,
        answer_timeout_s=None if method == "GET" else CHANGE_ANSWER_S,
    )
    return transport.send(request)


def _policy_of(body: ErasurePolicyBody) -> ErasurePolicy:
    path = os.fsdecode(exact_bytes(body.path, body.path_bytes))
    return ErasurePolicy(**fields_of(body, ErasurePolicy) | {"path": path})
