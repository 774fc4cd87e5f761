"""Sends one HTTP request through a `requests.Session`: the user's, or one of our own.

Requests are prepared here and not by the session, which would normalise `.`, `..` and percent escapes in the URL, and
replace the token with a password from `.netrc`. Redirects are not followed and bodies are not decoded.

Our own session uses no cookies and nothing from the environment: `http_proxy` would misroute requests for localhost
and for the cluster's own host names.
"""

from __future__ import annotations

import io
import os
import re
from collections.abc import Callable, Mapping
from http.cookiejar import DefaultCookiePolicy
from typing import Any, Final

import requests
import urllib3
from requests.adapters import HTTPAdapter
from requests.structures import CaseInsensitiveDict

from dfslib.client.bodies import Payload
from dfslib.client.connections import Response, guarded
from dfslib.runtime.tls import ClientTls

POOL_CONNECTIONS: Final = 32
"""Connections kept to each server. More threads than this work too, and then open a connection for each request."""
NETWORK_ERRORS: Final = (
    requests.ConnectionError,
    requests.Timeout,
    requests.exceptions.ChunkedEncodingError,
    requests.exceptions.InvalidHeader,
    requests.exceptions.RetryError,
    urllib3.exceptions.HTTPError,
    ConnectionError,
    TimeoutError,
)
"""Failures that a retry may cure, unlike a wrong proxy URL or a missing certificate file."""
_CREDENTIALS: Final = ("Authorization", "Cookie")
_DOT_SEGMENT: Final = re.compile(r"(?<=/)\.\.?(?=[/?]|$)")


class _Adapter(HTTPAdapter):
    """Verifies servers against DFS_TLS_CA or the system's CAs, and not against the bundle of `certifi`."""

    def __init__(self, tls: ClientTls) -> None:
        super().__init__(POOL_CONNECTIONS, POOL_CONNECTIONS)
        self._tls = tls

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        host, _ = super().build_connection_pool_key_attributes(request, verify, cert)
        return host, {"ssl_context": self._tls.context} if host["scheme"] == "https" else {}

    def close(self) -> None:
        """Close the pools. urllib3 2 leaves that to the garbage collector, and a traceback can keep them alive."""
        pools = [self.poolmanager.pools.get(key) for key in self.poolmanager.pools.keys()]  # noqa: SIM118
        super().close()
        for pool in filter(None, pools):
            pool.close()

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        """Skip the certificate setup of `requests`: this adapter's SSL context already has the CAs and client
        certificate.
        """


class _OwnSession(requests.Session):
    def __init__(self, tls: ClientTls) -> None:
        super().__init__()
        self.trust_env = False
        self.headers.clear()
        self.cookies.set_policy(DefaultCookiePolicy(allowed_domains=()))
        for scheme in ("http://", "https://"):
            self.mount(scheme, _Adapter(tls))

    def get_redirect_target(self, resp: requests.Response) -> None:
        """Report no redirect target, so that `requests` does not prepare a follow-up request that is never sent."""


class Sender:
    """Sends requests through `session`, or through a session of its own if that is None. Thread-safe."""

    def __init__(self, tls: ClientTls, session: requests.Session | None) -> None:
        self._tls = tls
        self._is_own = session is None
        self._session = _OwnSession(tls) if session is None else session
        self._process = os.getpid()

    def close(self) -> None:
        """Close idle connections. A user's session is left open."""
        if self._is_own:
            self._session.close()

    def renew_connections(self) -> None:
        """Use new connections from now on. Those in use are closed when their requests end."""
        if self._is_own:
            self._session = _OwnSession(self._tls)
            return
        for adapter in self._session.adapters.values():
            if isinstance(adapter, HTTPAdapter):  # a closed HTTPAdapter stays usable
                adapter.close()

    def send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: Payload | None,
        *,
        timeouts_s: tuple[float, float],
        with_credentials: bool,
        is_alive: Callable[[], bool] | None,
    ) -> Response:
        """Send a request, and return the response with its body unread. Raises one of NETWORK_ERRORS, or SourceFailed.

        - `timeouts_s`: the connect and read timeouts.
        - `with_credentials`: add the session's `auth` and cookies.
        - `is_alive`: a health check for a server that is slow to respond; None waits for the full timeout.
        """
        if self._process != os.getpid():  # after a fork, the parent reads from the same connections
            self._process = os.getpid()
            self.renew_connections()
        session = self._session
        settings: dict[str, Any] = dict(session.merge_environment_settings(url, {}, True, None, None))
        if settings["verify"] is True and self._tls.ca_file is not None:
            settings["verify"] = str(self._tls.ca_file)
        if settings["proxies"]:  # urllib3 resolves dot segments in the absolute URL that a proxy gets
            url = _DOT_SEGMENT.sub(lambda dots: "%2E" * len(dots[0]), url)
        request = _prepare(session, method, url, headers, body, with_credentials)
        adapter, pool = session.get_adapter(url), None
        if isinstance(adapter, HTTPAdapter):
            pool = adapter.get_connection_with_tls_context(
                request, settings["verify"], settings["proxies"], settings["cert"]
            )
        with guarded(pool, is_alive):
            response = session.send(request, timeout=timeouts_s, allow_redirects=False, **settings)
        raw = response.raw
        if raw.tell():  # a user's session reads the body of a redirect, and its hooks may read any
            raw = urllib3.HTTPResponse(io.BytesIO(response.content), preload_content=False)
        return Response(response.status_code, response.headers, raw)


def _prepare(
    session: requests.Session,
    method: str,
    url: str,
    headers: Mapping[str, str],
    body: Payload | None,
    with_credentials: bool,
) -> requests.PreparedRequest:
    request: Any = requests.PreparedRequest()
    request.method, request.url = method, url
    request.body = body if body is not None and body.size != 0 else None
    request.headers = CaseInsensitiveDict({name: value for name, value in session.headers.items() if value is not None})
    if not with_credentials:
        for name in _CREDENTIALS:
            request.headers.pop(name, None)
    request.headers.update(headers)
    request.prepare_cookies(session.cookies.copy() if with_credentials and session.cookies else None)
    if with_credentials and session.auth and "Authorization" not in headers:
        request.prepare_auth(session.auth)
    request.prepare_hooks(session.hooks)
    prepared: requests.PreparedRequest = request
    return prepared
