"""The HTTP transport: connection pooling, failover, retries, and mapping of errors to OSError. Thread-safe.

URLs reach the server byte for byte (see sessions.py). A request that changes something carries an id that stays the
same across retries, so the namenode applies it once. Retries stop before the namenode forgets that id.
"""

from __future__ import annotations

import enum
import errno
import http.client
import os
import ssl
import threading
import uuid
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from functools import partial
from typing import Final, TypeVar
from urllib.parse import urlsplit

import msgspec
import requests
import urllib3.exceptions

from dfslib import errors
from dfslib.client.bodies import Payload, SourceFailed
from dfslib.client.connections import QUIET_S, Response
from dfslib.client.results import result_of
from dfslib.client.retrying import Retries, Timing
from dfslib.client.sessions import NETWORK_ERRORS, Sender
from dfslib.errors import (
    AccessDenied,
    CrossesProjects,
    DfsError,
    NoSpace,
    NoToken,
    NotPermitted,
    QuotaExceeded,
    VolumeInUse,
)
from dfslib.runtime.shown_token import ShownToken, TokenSource, authorization
from dfslib.runtime.tls import ClientTls, why_no_tls
from dfslib.server_urls import full_urls
from dfslib.version import VERSION
from dfslib.wire import messages, routes
from dfslib.wire.error_headers import message_in
from dfslib.wire.servers import SPEAKS_HTTPS, another_server, proxy_failure, wrong_server
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import Role

T = TypeVar("T")

CONNECT_TIMEOUT_S: Final = 5.0
"""The connect timeout of one attempt, so that a host that drops packets does not use up the whole call's time."""
LONG_ANSWER_S: Final = 600.0
"""The response timeout of slow requests, such as fsck, which reads all metadata."""
CHANGE_ANSWER_S: Final = 240.0
"""The response timeout of slow changes, such as syncing a large file. Must be well below REMEMBERED_S."""
REMEMBERED_S: Final = 540.0
"""How long a change may be retried. The namenode remembers request ids for 600 s; 60 s are left for transit."""

GONE: Final = frozenset({"ENOENT"})
"""The `done_codes` of a removal."""

_USER_AGENT: Final = f"dfs-client/{VERSION}"
"""The namenode returns file content instead of a redirect only to clients that state their version."""
_VAGUE_ERRNOS: Final = frozenset({errno.EIO, errno.EINVAL, errno.ESTALE, errno.EBADMSG})
"""Errnos whose standard text is too vague, so the server's message is shown instead."""


class Repeat(enum.Enum):
    """The retry policy for a request that may or may not have taken effect."""

    ALWAYS = enum.auto()
    """Always retry: the request is idempotent."""
    ONCE = enum.auto()
    """Retry with the same request id. The namenode applies it once and repeats its response."""
    UNCHANGED = enum.auto()
    """Retry only if the failure guarantees that nothing has changed."""


class HttpRequest(msgspec.Struct, frozen=True):
    """A request with its retry policy and error reporting options.

    `filename` and `filename2` are set on a resulting OSError. With `server_message`, the error has the server's message
    instead of the errno's text. If a response was lost and the retry fails with a code in `done_codes`, the first
    attempt is taken to have succeeded.
    """

    method: str
    target: str
    body: Payload | None = None
    headers: Mapping[str, str] = {}
    repeat: Repeat = Repeat.ALWAYS
    filename: str | bytes | None = None
    filename2: str | bytes | None = None
    server_message: bool = False
    done_codes: frozenset[str] = frozenset()
    answer_timeout_s: float | None = None


class HttpAnswer(msgspec.Struct, frozen=True):
    """A fully read response with a status below 400."""

    status: int
    headers: Mapping[str, str]
    data: bytes


class NoAnswer(Exception):
    """No usable response came from the URL `server`. `never_sent`: the request certainly did not reach it."""

    def __init__(self, url: str, reason: str, *, never_sent: bool, number: int) -> None:
        parts = urlsplit(url)
        self.server = f"{parts.scheme}://{parts.netloc}/"
        self.reason, self.never_sent, self.number = reason, never_sent, number
        super().__init__(f"{self.server}: {reason}")

    def as_os_error(self) -> ConnectionError:
        if self.never_sent and self.number == errno.ECONNREFUSED:
            return ConnectionRefusedError(errno.ECONNREFUSED, f"cannot reach {self.server}: {self.reason}")
        what = "cannot reach" if self.never_sent else "no answer from"
        return ConnectionError(self.number, f"{what} {self.server}: {self.reason}")


def os_error(
    error: DfsError,
    filename: str | bytes | None,
    filename2: str | bytes | None = None,
    *,
    server_message: bool = False,
) -> OSError:
    """Convert a DfsError to the OSError that a local file would raise. `server_message` keeps the server's message."""
    is_explained = isinstance(error, NoToken | CrossesProjects | VolumeInUse)
    use_message = server_message or error.errno in _VAGUE_ERRNOS or is_explained
    text = error.message if use_message else os.strerror(error.errno)
    if isinstance(error, AccessDenied | NotPermitted | NoSpace | QuotaExceeded) and text != error.message:
        text = f"{text}: {error.message}"  # only the server knows whether the token is the cause, or what to delete
    if filename is None:
        return OSError(error.errno, text)
    return OSError(error.errno, text, filename, None, filename2)


def failure_of(error: Exception, url: str) -> NoAnswer:
    """Convert an exception from requests or urllib3 to NoAnswer."""
    cause: BaseException = error
    if isinstance(cause, requests.RequestException) and cause.args and isinstance(cause.args[0], Exception):
        cause = cause.args[0]
    if isinstance(cause, urllib3.exceptions.MaxRetryError) and cause.reason:
        cause = cause.reason
    if isinstance(cause, urllib3.exceptions.ProxyError):
        cause = cause.original_error
    via = "the session's proxy: " if isinstance(error, requests.exceptions.ProxyError) else ""
    never_sent = isinstance(cause, urllib3.exceptions.ConnectTimeoutError)
    refused = isinstance(cause, urllib3.exceptions.NewConnectionError)  # a subclass of urllib3's timeout error
    inner = _innermost(cause)
    if foreign := _foreign_protocol(inner):
        parts = urlsplit(url)
        return WrongServer(f"{parts.scheme}://{parts.netloc}/", foreign)
    if (isinstance(cause, urllib3.exceptions.TimeoutError) and not refused) or isinstance(inner, TimeoutError):
        return NoAnswer(url, f"{via}timed out", never_sent=never_sent, number=errno.ETIMEDOUT)
    if isinstance(inner, OSError) and inner.strerror:
        number = inner.errno if isinstance(inner.errno, int) and inner.errno > 0 else errno.EHOSTUNREACH
        return NoAnswer(url, via + inner.strerror, never_sent=never_sent, number=number)
    return NoAnswer(url, via + (str(inner) or type(inner).__name__), never_sent=never_sent, number=errno.ECONNRESET)


def _foreign_protocol(error: BaseException) -> str:
    """If `error` shows that the server uses another protocol, return a phrase such as "speaks HTTPS"; else ""."""
    if isinstance(error, ssl.SSLError):
        return why_no_tls(error)
    if not isinstance(error, http.client.BadStatusLine) or isinstance(error, http.client.RemoteDisconnected):
        return ""
    line = str(error)
    if line.startswith(("\x15\x03", "\x16\x03")):  # a TLS alert or handshake record (RFC 8446, 5.1)
        return SPEAKS_HTTPS
    # A prefix of "HTTP/" is a truncated status line, not another protocol.
    return "" if "HTTP/".startswith(line[:5]) else f"does not speak HTTP: it sent {line.strip()[:80]!r}"


def _innermost(error: BaseException) -> BaseException:
    """Return the root cause of an exception, following causes, arguments and contexts.

    Contexts are followed only for urllib3's wrappers. The context of the root cause is unrelated: it is whatever the
    caller was handling when it made the request.
    """
    for _ in range(10):
        wraps = isinstance(error, urllib3.exceptions.HTTPError) and not isinstance(error, http.client.HTTPException)
        below = error.__cause__ or (error.__context__ if wraps else None)
        if below is None:
            below = next((arg for arg in error.args if isinstance(arg, BaseException)), None)
        if below is None:
            break
        error = below
    return error


class WrongServer(NoAnswer):
    """The URL leads to the wrong kind of server, so retrying is useless. The message is the URL followed by `what`."""

    def __init__(self, url: str, what: str, number: int = errno.EPROTO) -> None:
        super().__init__(url, what, never_sent=False, number=number)
        self.args = (f"{url} {what}",)

    def as_os_error(self) -> ConnectionError:
        return ConnectionError(self.number, str(self))


class _LostResponses:
    """Records the attempts of one request that got no response, to decide whether another retry is safe."""

    def __init__(self, request: HttpRequest, timing: Timing, answer_timeout_s: float) -> None:
        self._repeat = request.repeat
        self._clock = timing.clock
        self._answer_timeout_s = answer_timeout_s
        self._remembered_until: float | None = None
        self.any = False

    def may_repeat(self, failure: NoAnswer) -> bool:
        """Record `failure` and return whether the request may be sent again."""
        if not failure.never_sent:
            self.any = True
            if self._remembered_until is None:
                # The request may have been applied a full response timeout ago.
                self._remembered_until = self._clock() - self._answer_timeout_s + REMEMBERED_S
        if self._repeat is Repeat.ONCE and self._remembered_until is not None:
            return self._clock() < self._remembered_until
        return failure.never_sent or self._repeat is Repeat.ALWAYS


class Transport:
    """Sends requests to the server at `url`. Raises ValueError unless that is an HTTP(S) URL or `host:port`.

    `url` may list several comma-separated namenodes of one cluster. The transport uses one until it fails, then the
    next; request ids make that safe. A retryable request abandons a hung or vanished server within seconds.

    - `timeout_s`: how long a call keeps retrying after its first failure, and how long it waits for one response or one
      chunk of a body.
    - `token`: see `ShownToken`. It is sent only to namenodes. A transport for a datanode presents the
      cluster's certificate in DFS_TLS_CERT instead, if the datanode requests one.
    - `session`: the user's `requests.Session`. Its credentials go to these servers only.
    """

    def __init__(
        self,
        url: str,
        timeout_s: float = 30.0,
        timing: Timing | None = None,
        role: Role = Role.NAMENODE,
        token: TokenSource | None = None,
        session: requests.Session | None = None,
    ) -> None:
        self.urls = full_urls(url)
        for server in self.urls:
            parts = urlsplit(server)
            if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment:
                raise ValueError(f"{url!r} is not a URL such as http://host:8180/")
        self.url = self.urls[0]
        """The server that the next call tries first."""
        self.timeout_s = timeout_s
        self.timing = timing or Timing()
        self._role = role
        self._given_token = token
        self._token = ShownToken(token, self.urls) if role is Role.NAMENODE else None
        self._tls = ClientTls.of_environment(is_of_server=role is Role.DATANODE)
        self._given_session = session
        self._sender = Sender(self._tls, session)

    def __reduce__(self) -> tuple[type[Transport], tuple[object, ...]]:
        """Pickle the transport's settings. The copy opens its own connections, and reads its own environment for a
        token.
        """
        timing = None if self.timing == Timing() else self.timing
        return type(self), (
            ",".join(self.urls),
            self.timeout_s,
            timing,
            self._role,
            self._given_token,
            self._given_session,
        )

    def token(self) -> str:
        """Return the token that requests carry, or "" if there is none."""
        return "" if self._token is None else self._token.text()

    def use_token(self, token: str) -> None:
        """Send this token from now on."""
        self._given_token, self._token = token, ShownToken(token, self.urls)

    def close(self) -> None:
        """Close idle connections."""
        self._sender.close()

    def blocking(self) -> Transport:
        """Return a transport to the same cluster that needs no event loop, for finalizers."""
        return self

    def fail_over(self, server: str) -> str:
        """Switch to the server listed after `server`, wrapping around, and return its URL."""
        self.url = self.urls[(self.urls.index(server) + 1) % len(self.urls)]
        return self.url

    def renew_connections(self) -> None:
        """Open new connections from now on. Those in use are closed when their requests have ended."""
        self._sender.renew_connections()

    def start(self, function: Callable[[], T]) -> Future[T]:
        """Run `function`, which may send requests, in a daemon thread, and return a future for its result."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(function())
            except BaseException as error:  # noqa: BLE001 - `result` raises it
                future.set_exception(error)

        try:
            threading.Thread(target=run, daemon=True).start()
        except RuntimeError:  # some Python versions start no thread at exit, when unclosed files are stored
            run()
        return future

    def result(self, future: Future[T]) -> T:
        """Wait for `future`, and return or raise its outcome."""
        return future.result()

    def retries(self) -> Retries:
        return Retries(self.timeout_s, self.timing)

    def send(self, request: HttpRequest) -> HttpAnswer:
        """Send `request`, retrying as its policy allows, and return the response.

        Raises the OSError that the server reports, ConnectionError if no response comes in time, or whatever reading
        the body's source raised.
        """
        answer_timeout_s = request.answer_timeout_s or self.timeout_s
        if request.repeat is Repeat.ONCE:
            answer_timeout_s = min(answer_timeout_s, CHANGE_ANSWER_S)
            named = {**request.headers, routes.HEADER_REQUEST_ID: uuid.uuid4().hex}
            request = msgspec.structs.replace(request, headers=named, answer_timeout_s=answer_timeout_s)
        lost = _LostResponses(request, self.timing, answer_timeout_s)

        def attempt(server: str) -> HttpAnswer:
            try:
                return self.attempt(request, server)
            except DfsError as refusal:
                if lost.any and refusal.code in request.done_codes:
                    return HttpAnswer(204, {}, b"")
                raise

        return self.retrying(request, attempt, lost)

    def retrying(self, request: HttpRequest, attempt: Callable[[str], T], lost: _LostResponses | None = None) -> T:
        """Call `attempt` with the URL of one namenode after the other, until it succeeds. Raises like `send`.

        `attempt` makes `request` once, and raises NoAnswer or DfsError. Without `lost`, it must be safe to repeat.
        """
        retries, server, asked = self.retries(), self.url, 1
        while True:
            error: OSError
            try:
                return attempt(server)
            except WrongServer as failure:
                raise failure.as_os_error() from failure
            except NoAnswer as failure:
                again = lost is None or lost.may_repeat(failure)
                reason, error = str(failure), failure.as_os_error()
            except DfsError as refusal:
                again = refusal.retryable
                reason = f"{server}: {refusal.message}"
                error = os_error(refusal, request.filename, request.filename2, server_message=request.server_message)
                error.__cause__ = refusal
            again = again and (not request.body or request.body.rewind())
            if again:
                server, asked = self.fail_over(server), asked + 1
                if asked <= len(self.urls):
                    continue
                asked = 1
            if not again or not retries.pause(reason):
                try:
                    raise error
                finally:
                    del error  # break the cycle through the traceback, which would keep all callers' frames alive

    def call(self, request: HttpRequest, kind: type[T], field: str = "") -> T:
        """Send `request` like `send`, and return its JSON response, or one `field` of it, as the result type `kind`."""
        return self.convert(self.send(request), kind, field)

    def convert(self, answer: HttpAnswer, kind: type[T], field: str = "") -> T:
        """Convert a JSON response, or one `field` of it, to the result type `kind`. Raises like `decode`."""
        body = self.decode(answer, dict)
        try:
            return result_of(body.get(field) if field else body, kind)
        except UNDECODABLE as error:
            raise self._invalid(error) from error

    def decode(self, answer: HttpAnswer, kind: type[T]) -> T:
        """Decode a JSON response as `kind`. Raises OSError(EIO) if it is invalid, which suggests a wrong server."""
        try:
            return messages.decode(answer.data, kind)
        except DfsError as error:
            raise self._invalid(error) from error

    def _invalid(self, error: Exception) -> OSError:
        return OSError(errno.EIO, f"{self.url} did not send a valid namenode response: {error}")

    def attempt(self, request: HttpRequest, server: str | None = None) -> HttpAnswer:
        """Send `request` once and read the response. Raises NoAnswer, or the DfsError that the server reports."""
        url = (server or self.url)[:-1] + request.target
        may_repeat = request.repeat is not Repeat.UNCHANGED
        response = self.stream_with_token(
            request.method, url, request.headers, request.body, request.answer_timeout_s, may_repeat=may_repeat
        )
        data = read_all(response, url)
        if response.status_code >= 400:
            raise error_of(response, data, url)
        return HttpAnswer(response.status_code, response.headers, data)

    def stream_with_token(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: Payload | None = None,
        answer_timeout_s: float | None = None,
        *,
        may_repeat: bool = False,
    ) -> Response:
        """Send one request to a namenode with the client's token, and return the response with its body unread.

        After a 401, retries once if a different token is available. Otherwise raises NoToken.
        """
        send = partial(self.stream, method, url, body=body, answer_timeout_s=answer_timeout_s, may_repeat=may_repeat)
        is_login = method == "POST" and any(url.startswith(server[:-1] + routes.LOGIN) for server in self.urls)
        if self._token is None or (is_login and not url.endswith(routes.LOGIN_NEW_PASSWORD)):
            return send(headers)
        token, is_new = self._token.text(), False
        while True:
            response = send({**headers, **authorization(token)})
            if is_login or response.headers.get(routes.HEADER_ERROR) != NoToken.code:  # that 401 is for the password
                return response
            response.close()
            refused, token = token, token if is_new else self._blocking(partial(self._token.renew, token))
            if token == refused:
                raise self._token.refusal(refused)
            if body is not None and not body.rewind():
                raise NoToken("the namenode required a new token, and the data cannot be sent twice: try again")
            is_new = True

    def _blocking(self, function: Callable[[], T]) -> T:
        """Call a function that may block. The async transport calls it in a thread."""
        return function()

    def stream(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: Payload | None = None,
        answer_timeout_s: float | None = None,
        *,
        may_repeat: bool = False,
    ) -> Response:
        """Send one request to any URL, without the token, and return the response with its body unread.

        `may_repeat` marks a non-GET request as safe to retry. Redirects are not followed. Raises NoAnswer, or
        WrongServer if the response does not come from DFS.
        """
        sent = _headers(method, headers, body)
        ours = next((server for server in self.urls if url.startswith(server)), None)
        can_repeat = (may_repeat or method in routes.SAFE_METHODS) and (body is None or body.replayable)
        watched = ours if can_repeat and len(self.urls) > 1 else None
        try:
            response = self._send(method, url, sent, body, answer_timeout_s or self.timeout_s, watched)
        except SourceFailed as failure:
            raise failure.error from failure
        wrong = wrong_server(response.status_code, response.headers, self._role if ours else Role.DATANODE)
        if wrong:
            response.close()
            raise WrongServer(ours or url, wrong, errno.EMSGSIZE if response.status_code == 413 else errno.EPROTO)
        return response

    def _connect_s(self, answer_timeout_s: float) -> float:
        return min(CONNECT_TIMEOUT_S, self.timeout_s, answer_timeout_s)

    def _is_alive(self, server: str) -> bool:
        """Run a health check on `server`, and return False if it seems to hang.

        A server that refuses the connection counts as alive, because it may still be finishing its requests.
        """
        url = server[:-1] + routes.HEALTHZ
        try:
            read_all(self._send("GET", url, _headers("GET", {}, None), None, QUIET_S), url)
        except NoAnswer as failure:
            return failure.number in (errno.ECONNREFUSED, errno.ECONNRESET)
        return True

    def _send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: Payload | None,
        answer_timeout_s: float,
        watched: str | None = None,
    ) -> Response:
        """Send one request. Raises NoAnswer or SourceFailed.

        If `watched` is a server's URL, stop waiting as soon as that server fails a health check.
        """
        try:
            return self._sender.send(
                method,
                url,
                headers,
                body,
                timeouts_s=(self._connect_s(answer_timeout_s), answer_timeout_s),
                with_credentials=url.startswith(tuple(self.urls)),
                is_alive=None if watched is None else partial(self._is_alive, watched),
            )
        except NETWORK_ERRORS as error:
            raise failure_of(error, url) from error


def _headers(method: str, headers: Mapping[str, str], body: Payload | None) -> dict[str, str]:
    sent = {**headers, "User-Agent": _USER_AGENT, "Accept-Encoding": "identity"}
    if body is not None and body.size is not None:
        sent["Content-Length"] = str(body.size)
    elif body is None and method in ("PUT", "POST"):
        sent["Content-Length"] = "0"
    return sent


def read_all(response: Response, url: str) -> bytes:
    """Read the rest of a response body, undecoded. Raises NoAnswer if the connection breaks."""
    try:
        return bytes(response.raw.read(decode_content=False))
    except (urllib3.exceptions.HTTPError, OSError) as error:
        raise failure_of(error, url) from error


def read_some(response: Response, url: str, count: int) -> bytes:
    """Read up to `count` bytes of a response body, or none at its end. Raises like `read_all`."""
    try:
        return bytes(response.raw.read(count, decode_content=False))
    except (urllib3.exceptions.HTTPError, OSError) as error:
        raise failure_of(error, url) from error


def error_of(response: Response, data: bytes, url: str) -> DfsError | NoAnswer:
    """Return the exception for an error response.

    An error page without a DFS code, such as a 502 from a proxy or from a namenode that is unsure of the outcome, does
    not show whether the request was applied. It becomes NoAnswer.
    """
    code = response.headers.get(routes.HEADER_ERROR)
    if code and not data:
        return errors.from_code(code, message_in(response.headers))
    if routes.HEADER_SERVER not in response.headers and not messages.is_error(data):
        if reason := proxy_failure(response.status_code, response.headers):
            return NoAnswer(url, reason, never_sent=False, number=errno.ECONNRESET)
    elif response.status_code in (502, 503, 504) and "json" not in response.headers.get("Content-Type", ""):
        reason = data[:200].decode(errors="replace").strip() or f"HTTP status {response.status_code}"
        return NoAnswer(url, reason, never_sent=False, number=errno.ECONNRESET)
    if response.status_code == 404 and not messages.is_error(data):
        return WrongServer(url, another_server(404, response.headers, Role.NAMENODE))
    return messages.decode_error(data, response.status_code)
