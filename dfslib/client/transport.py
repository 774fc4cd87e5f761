"""Requests to one server: pooled connections, errors as OSError, and what may be repeated.

URLs reach the server byte for byte (sessions.py).

A request that changes something gets an id, the same one whenever it is sent again, by which the namenode does
it once; past the time in which the namenode knows it, it is not sent again.

Safe to use from several threads. Does not know any operation of the file system.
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
from dfslib.client.retrying import Retries, Timing
from dfslib.client.sessions import NETWORK_ERRORS, Sender
from dfslib.errors import DfsError, NoToken
from dfslib.runtime.shown_token import ShownToken, TokenSource, authorization
from dfslib.runtime.tls import ClientTls, why_no_tls
from dfslib.server_urls import full_urls
from dfslib.version import VERSION
from dfslib.wire import messages, routes
from dfslib.wire.error_headers import message_in
from dfslib.wire.servers import SPEAKS_HTTPS, another_server, proxy_failure, wrong_server
from dfslib.wire.versions import Role

T = TypeVar("T")

CONNECT_TIMEOUT_S: Final = 5.0
"""For one attempt. A host that drops packets is no reason to spend all of the time on it."""
LONG_ANSWER_S: Final = 600.0
"""For answers that take the server its time: fsck reads all of the metadata."""
CHANGE_ANSWER_S: Final = 240.0
"""For changes that take the server its time, syncing a large file to disks: short beside REMEMBERED_S."""
REMEMBERED_S: Final = 540.0
"""The namenode knows a request for 600 s from when it was done; a repetition has a minute to arrive."""

_USER_AGENT: Final = f"dfs-client/{VERSION}"
"""The namenode sends none that names no version a file's bytes in the place of a redirect."""
_TELLING: Final = frozenset({errno.EIO, errno.EINVAL, errno.ESTALE, errno.EBADMSG})
"""Errnos whose own text says nothing; the server's message is shown in its place."""


class Repeat(enum.Enum):
    """What may be done when it is not known whether a request took effect."""

    ALWAYS = enum.auto()
    """Send it again: twice has the effect of once."""
    ONCE = enum.auto()
    """Send it again with the id that it had: the namenode does it once and answers alike."""
    UNCHANGED = enum.auto()
    """Only where the failure guarantees that nothing has changed."""


class HttpRequest(msgspec.Struct, frozen=True):
    """One request. `filename`s are what errors name; with `own_words` they say what the server said. An answer
    whose code is in `done_codes`, after an answer that was lost, means that the lost one had been a success."""

    method: str
    target: str
    body: Payload | None = None
    headers: Mapping[str, str] = {}
    repeat: Repeat = Repeat.ALWAYS
    filename: str | bytes | None = None
    filename2: str | bytes | None = None
    own_words: bool = False
    done_codes: frozenset[str] = frozenset()
    answer_timeout_s: float | None = None


class HttpAnswer(msgspec.Struct, frozen=True):
    """A whole answer with a status below 400."""

    status: int
    headers: Mapping[str, str]
    data: bytes


class NoAnswer(Exception):
    """No answer came. `never_sent`: the server has certainly not seen the request. `server` is its URL."""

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
    own_words: bool = False,
) -> OSError:
    """The error that Python raises for the same failure on a local file; with `own_words` it says what the server
    said."""
    tells = own_words or error.errno in _TELLING or isinstance(error, NoToken)
    text = error.message if tells else os.strerror(error.errno)
    if filename is None:
        return OSError(error.errno, text)
    return OSError(error.errno, text, filename, None, filename2)


def failure_of(error: Exception, url: str) -> NoAnswer:
    """Return what an exception of requests or urllib3 means for the request."""
    cause: BaseException = error
    if isinstance(cause, requests.RequestException) and cause.args and isinstance(cause.args[0], Exception):
        cause = cause.args[0]
    if isinstance(cause, urllib3.exceptions.MaxRetryError) and cause.reason:
        cause = cause.reason
    if isinstance(cause, urllib3.exceptions.ProxyError):
        cause = cause.original_error
    via = "the session's proxy: " if isinstance(error, requests.exceptions.ProxyError) else ""
    never_sent = isinstance(cause, urllib3.exceptions.ConnectTimeoutError)
    refused = isinstance(cause, urllib3.exceptions.NewConnectionError)  # which counts as a timeout there, too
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
    """What is spoken there where it is not the protocol of the URL, as the rest of a sentence; else ""."""
    if isinstance(error, ssl.SSLError):
        return why_no_tls(error)
    if not isinstance(error, http.client.BadStatusLine) or isinstance(error, http.client.RemoteDisconnected):
        return ""
    line = str(error)
    if line.startswith(("\x15\x03", "\x16\x03")):  # an alert or a greeting (RFC 8446, 5.1)
        return SPEAKS_HTTPS
    # A connection that broke off in its first line has begun as HTTP does.
    return "" if "HTTP/".startswith(line[:5]) else f"speaks no HTTP: it says {line.strip()[:80]!r}"


def _innermost(error: BaseException) -> BaseException:
    """The exception at the bottom of a chain of causes, arguments and contexts.

    Only what urllib3 wraps around another exception has that one as its context. The context of the first exception
    is whatever the caller was handling when it made the request."""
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
    """Something else answers there, and will the next time. `what` goes on from its URL."""

    def __init__(self, url: str, what: str, number: int = errno.EPROTO) -> None:
        super().__init__(url, what, never_sent=False, number=number)
        self.args = (f"{url} {what}",)

    def as_os_error(self) -> ConnectionError:
        return ConnectionError(self.number, str(self))


class _Lost:
    """The answers to one request that did not come, and what they allow."""

    def __init__(self, request: HttpRequest, clock: Callable[[], float], answer_timeout_s: float) -> None:
        self._repeat = request.repeat
        self._clock = clock
        self._answer_timeout_s = answer_timeout_s
        self._remembered_until: float | None = None
        self.any = False

    def may_repeat(self, failure: NoAnswer) -> bool:
        """Whether the request may be sent again after `failure`, and after those before it."""
        if not failure.never_sent:
            self.any = True
            if self._remembered_until is None:
                # The request may have been done as soon as it was there, and its answer waited for since then.
                self._remembered_until = self._clock() - self._answer_timeout_s + REMEMBERED_S
        if self._repeat is Repeat.ONCE and self._remembered_until is not None:
            return self._clock() < self._remembered_until
        return failure.never_sent or self._repeat is Repeat.ALWAYS


class Transport:
    """Sends requests to the server at `url`. Raises ValueError where that is no http or https URL, nor `host:port`.

    Of several servers, with commas between them, it is the first that answers, until that one does not: then the next
    is asked. They are of one cluster, and what the one before may have done each of them knows by its id. One
    that hangs, or whose host is gone, is left within seconds by a request that can be sent again.

    `timeout_s`: how long a call goes on trying, counted from its first failure; also how long one answer,
    or one piece of a body, is waited for.

    `token`: see ShownToken. Namenodes are shown it, with `ask`, and nobody else. Datanodes are shown the certificate in
    DFS_TLS_CERT, where they ask for one: who has their keys is one of the cluster.

    `session`: the user's `requests.Session`. Its credentials go to these servers only.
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
        """The server that calls begin with."""
        self.timeout_s = timeout_s
        self.timing = timing or Timing()
        self._role = role
        self._given_token = token
        self._token = ShownToken(token, self.urls) if role is Role.NAMENODE else None
        self._tls = ClientTls.of_environment(is_of_server=role is Role.DATANODE)
        self._given_session = session
        self._sender = Sender(self._tls, session)

    def __reduce__(self) -> tuple[type[Transport], tuple[object, ...]]:
        """Pickled without connections: a copy opens its own. Nor with the environment's token: it has its own."""
        timing = None if self.timing == Timing() else self.timing
        return type(self), (
            ",".join(self.urls),
            self.timeout_s,
            timing,
            self._role,
            self._given_token,
            self._given_session,
        )

    def close(self) -> None:
        """Close the connections that wait in the pool."""
        self._sender.close()

    def leave(self, server: str) -> str:
        """Have calls begin with the server after this one, and return it: the same where there is one only."""
        self.url = self.urls[(self.urls.index(server) + 1) % len(self.urls)]
        return self.url

    def renew_connections(self) -> None:
        """Open new connections from now on. Those in use are closed when their requests have ended."""
        self._sender.renew_connections()

    def start(self, function: Callable[[], T]) -> Future[T]:
        """Run `function`, which may send requests, concurrently. It does not delay the end of the process."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(function())
            except BaseException as error:  # noqa: BLE001 - `result` raises it
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return future

    def result(self, future: Future[T]) -> T:
        """Wait for `future`, and return or raise its outcome."""
        return future.result()

    def retries(self) -> Retries:
        return Retries(self.timeout_s, self.timing)

    def send(self, request: HttpRequest) -> HttpAnswer:
        """The answer to `request`, repeated as it allows.

        Raises the OSError that the answer stands for, ConnectionError where there is none in time, and
        whatever reading the body's source raised.
        """
        retries = self.retries()
        answer_timeout_s = request.answer_timeout_s or self.timeout_s
        if request.repeat is Repeat.ONCE:
            answer_timeout_s = min(answer_timeout_s, CHANGE_ANSWER_S)
            named = {**request.headers, routes.HEADER_REQUEST_ID: uuid.uuid4().hex}
            request = msgspec.structs.replace(request, headers=named, answer_timeout_s=answer_timeout_s)
        lost = _Lost(request, self.timing.clock, answer_timeout_s)
        server, asked = self.url, 1
        while True:
            error: OSError
            try:
                return self.attempt(request, server)
            except WrongServer as failure:
                raise failure.as_os_error() from failure
            except NoAnswer as failure:
                again = lost.may_repeat(failure)
                reason, error = str(failure), failure.as_os_error()
            except DfsError as refusal:
                if lost.any and refusal.code in request.done_codes:
                    return HttpAnswer(204, {}, b"")
                again = refusal.retryable
                reason = f"{server}: {refusal.message}"
                error = os_error(refusal, request.filename, request.filename2, own_words=request.own_words)
                error.__cause__ = refusal
            again = again and (not request.body or request.body.rewind())
            if again:
                server, asked = self.leave(server), asked + 1
                if asked <= len(self.urls):
                    continue
                asked = 1
            if not again or not retries.pause(reason):
                try:
                    raise error
                finally:
                    del error  # it refers to this frame, and so, else, to itself: kept with all of its callers

    def decode(self, answer: HttpAnswer, kind: type[T]) -> T:
        """The message in an answer. Raises OSError(EIO) where it is none: something else answers there."""
        try:
            return messages.decode(answer.data, kind)
        except DfsError as error:
            raise OSError(errno.EIO, f"{self.url} did not answer as a namenode does: {error}") from error

    def attempt(self, request: HttpRequest, server: str | None = None) -> HttpAnswer:
        """Send once, to one of the servers. Raises NoAnswer, or the DfsError in the answer."""
        url = (server or self.url)[:-1] + request.target
        may_repeat = request.repeat is not Repeat.UNCHANGED
        response = self.ask(
            request.method, url, request.headers, request.body, request.answer_timeout_s, may_repeat=may_repeat
        )
        data = read_all(response, url)
        if response.status_code >= 400:
            raise error_of(response, data, url)
        return HttpAnswer(response.status_code, response.headers, data)

    def ask(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: Payload | None = None,
        answer_timeout_s: float | None = None,
        *,
        may_repeat: bool = False,
    ) -> Response:
        """`stream` with the token, so only to one of the namenodes. After a 401, tries once more if there is another
        token. Raises NoToken, too."""
        send = partial(self.stream, method, url, body=body, answer_timeout_s=answer_timeout_s, may_repeat=may_repeat)
        if self._token is None or any(url == server[:-1] + routes.LOGIN for server in self.urls):
            return send(headers)
        token, is_new = self._token.text(), False
        while True:
            response = send({**headers, **authorization(token)})
            if response.headers.get(routes.HEADER_ERROR) != NoToken.code:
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
        """Send once to `url`, on whatever server it is, and give the answer with its body unread. `may_repeat`: though
        it changes something.

        Redirects are not followed. Raises NoAnswer, and WrongServer where something answers that is not of DFS.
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
        """One that takes no more connections may be finishing what it has begun."""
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
        """`watched`: the server, if it is waited for only while it `_is_alive`. Raises NoAnswer, SourceFailed."""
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
    """The rest of an answer's body, as it was sent. Raises NoAnswer where it breaks off."""
    try:
        return bytes(response.raw.read(decode_content=False))
    except (urllib3.exceptions.HTTPError, OSError) as error:
        raise failure_of(error, url) from error


def error_of(response: Response, data: bytes, url: str) -> DfsError | NoAnswer:
    """The error that an answer stands for.

    An error page without a code (a 502, of a proxy or of a namenode in doubt) says nothing about whether the request
    was done, and counts as no answer.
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
