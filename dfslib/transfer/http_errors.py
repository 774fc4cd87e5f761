"""Failures as answers, alike for every server: our JSON, the code as a header, the traceback in the log."""

from __future__ import annotations

import errno
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Middleware

from dfslib.errors import DfsError, InputOutput, InvalidArgument, LimitReached, NoSpace, NoSuchAddress, Unavailable
from dfslib.runtime.logs import event, traceback_of
from dfslib.transfer.error_pages import is_navigation, show_as_page
from dfslib.wire import messages, routes
from dfslib.wire.error_headers import error_headers

log = logging.getLogger("dfs.http")

_JSON: Final = "application/json"
_CLIENT_GONE: Final = 499
"""Never seen by anyone; what is counted for a request whose client did not wait for the end."""

_DISCARDED_MAX: Final = 64 << 10
"""Of a body that nobody wants, with which a connection is still worth keeping."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
Listener = Callable[[web.Request, web.StreamResponse], None]


def error_response(error: DfsError, headers: dict[str, str] | None = None, status: int = 0) -> web.Response:
    """An error as JSON, and in headers too, because an answer to HEAD has no body."""
    challenge = {"WWW-Authenticate": 'Bearer realm="dfs"'} if error.http_status == 401 else {}  # RFC 9110, 11.6.1
    later = {"Retry-After": "1"} if isinstance(error, Unavailable) else {}
    if isinstance(error, LimitReached):
        later = {"Retry-After": str(error.retry_after_s)}
    return web.Response(
        status=status or error.http_status,
        body=messages.encode_error(error),
        content_type=_JSON,
        headers={**error_headers(error), **challenge, **later, **(headers or {})},
    )


def in_doubt(text: str) -> web.Response:
    """To a change that may be done or not. It is none of DFS's own answers: clients take it for a lost one."""
    return web.Response(status=502, text=f"{text}\n")


def answering(*listeners: Listener) -> Middleware:
    """The middleware that makes our JSON of every failure, and tells the listeners of each answer. An unforeseen one is
    logged with its traceback and is EIO outside.

    Where the answer comes before the body, it says that the connection ends: a client that sees it stops sending.
    """

    @web.middleware
    async def answered(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            response = await handler(request)
        except Exception as error:
            if isinstance(error, web.HTTPException) and error.status < 400:
                raise
            response = _of_failure(request, error)
        if not request.content.is_eof() and not response.prepared and _is_long(request):
            response.force_close()
        for listener in listeners:
            listener(request, response)
        if routes.HEADER_ERROR in response.headers and is_navigation(request):
            _show_to_person(request, response)
        return response

    return answered


errors_as_json: Final = answering()


def _show_to_person(request: web.Request, response: web.StreamResponse) -> None:
    if isinstance(response, web.Response) and isinstance(response.body, bytes) and response.content_type == _JSON:
        error = messages.decode(response.body, messages.ErrorBody)
        show_as_page(request, response, error.error, error.message)


def _is_long(request: web.Request) -> bool:
    """Whether the rest of the body may be long, or never come because the client waits for leave to send it."""
    length = request.content_length
    return length is None or length > _DISCARDED_MAX or "Expect" in request.headers


def _of_failure(request: web.Request, error: Exception) -> web.Response:
    if isinstance(error, DfsError):
        return error_response(error)
    if isinstance(error, web.HTTPException):
        return _of_http(request, error)
    if isinstance(error, ConnectionError):  # the client has gone, or was cut off on purpose: nobody to answer
        log.debug(event("connection ended", method=request.method, path=request.path, error=error))
        if request.transport is not None:
            request.transport.abort()
        return web.Response(status=_CLIENT_GONE)
    told = event("request failed", method=request.method, path=request.path, reason=repr(error))
    log.error(told, exc_info=traceback_of(error))
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return error_response(NoSpace("the server's disk is full"))
    return error_response(InputOutput(f"unforeseen {type(error).__name__}; the server's log tells more"))


def _of_http(request: web.Request, error: web.HTTPException) -> web.Response:
    """aiohttp's own refusals: no such route, no such method, a body too large for what asked for it."""
    if error.status == 404:
        return error_response(NoSuchAddress("there is no such address", request.path))
    headers = {"Allow": error.headers["Allow"]} if "Allow" in error.headers else {}
    return error_response(InvalidArgument(error.reason, request.path), headers, error.status)
