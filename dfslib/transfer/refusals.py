"""A line of the audit for each request that a server has refused to somebody."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from aiohttp import web

from dfslib.errors import AccessDenied, NoToken, NotPermitted, Unproven
from dfslib.runtime.audit import NOBODY_KNOWN, tell
from dfslib.runtime.rates import Rate
from dfslib.security.signatures import parse_signature
from dfslib.transfer.http_errors import Listener
from dfslib.wire import messages, routes

_CODES: Final = frozenset(error.code for error in (AccessDenied, NoToken, NotPermitted, Unproven))
_AGAIN_S: Final = 60.0


def telling_refusals(
    monotonic: Callable[[], float], name: Callable[[web.Request], str] = lambda _: NOBODY_KNOWN
) -> Listener:
    """For `http_errors.answering`. `name`: of who asks."""
    unproven = Rate(1 / _AGAIN_S, monotonic, burst_s=0.0)

    def telling(request: web.Request, response: web.StreamResponse) -> None:
        code = response.headers.get(routes.HEADER_ERROR)
        if code not in _CODES or _is_told_for_whom(request, response):
            return
        # A datanode that waits to be let in asks every few seconds.
        if code != Unproven.code or unproven.take(f"{request.remote} {request.path}", 1, 0.0) <= 0:
            tell("refused", request, name(request), reason=_reason(response))

    return telling


def _is_told_for_whom(request: web.Request, response: web.StreamResponse) -> bool:
    """Whether it was signed for another process than this one, or for none: the next one is right. So begins each who
    speaks to a process that has just begun."""
    life, _, _ = response.headers.get(routes.HEADER_CHALLENGE, "").partition(" ")
    shown = request.headers.get(routes.HEADER_SIGNATURE, "")
    signature = parse_signature(shown)
    return bool(life) and (shown == "?" or (signature is not None and signature.to != life))


def _reason(response: web.StreamResponse) -> str:
    body = response.body if isinstance(response, web.Response) else None
    return messages.decode_error(body, response.status).message if isinstance(body, bytes) else ""
