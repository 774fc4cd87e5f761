"""Write an audit log line for each request that a server denies."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from aiohttp import web

from dfslib.errors import AccessDenied, NoToken, NotPermitted, Unproven
from dfslib.runtime.audit import log_request
from dfslib.runtime.rates import Rate
from dfslib.security.signatures import parse_signature
from dfslib.transfer.http_errors import Listener
from dfslib.wire import messages, routes

_CODES: Final = frozenset(error.code for error in (AccessDenied, NoToken, NotPermitted, Unproven))
_AGAIN_S: Final = 60.0


def audit_refusals(
    monotonic: Callable[[], float], sender: Callable[[web.Request], dict[str, str]] = lambda _: {}
) -> Listener:
    """Return a listener for the error middleware that audits denied requests. `sender` identifies their clients."""
    unproven = Rate(1 / _AGAIN_S, monotonic, burst_s=0.0)

    def audit_refusal(request: web.Request, response: web.StreamResponse) -> None:
        code = response.headers.get(routes.HEADER_ERROR)
        if code not in _CODES or _is_handshake(request, response):
            return
        # Rate-limited, because a datanode that awaits approval retries every few seconds.
        if code != Unproven.code or unproven.take(f"{request.remote} {request.path}", 1, 0.0) <= 0:
            log_request("refused", request, **sender(request), reason=_reason(response))

    return audit_refusal


def _is_handshake(request: web.Request, response: web.StreamResponse) -> bool:
    """Return whether the request was denied only because it did not name this process's instance id.

    That is the normal first exchange with a newly started process, and the client's next request will be correct.
    """
    life, _, _ = response.headers.get(routes.HEADER_CHALLENGE, "").partition(" ")
    shown = request.headers.get(routes.HEADER_SIGNATURE, "")
    signature = parse_signature(shown)
    return bool(life) and (shown == "?" or (signature is not None and signature.to != life))


def _reason(response: web.StreamResponse) -> str:
    body = response.body if isinstance(response, web.Response) else None
    return messages.decode_error(body, response.status).message if isinstance(body, bytes) else ""
