"""The namenode's side of OpenID Connect: the authorization code flow with PKCE.

Authlib builds the requests and validates the ID token, and aiohttp sends them. The namenode keeps nothing between the
two steps: the page holds the PKCE verifier, from which the state and the nonce are derived. So any leader can finish a
login, and a stolen code is useless without the verifier even at a provider that ignores PKCE.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from random import Random
from typing import Any, Final, TypeVar

import aiohttp
import msgspec
from authlib.oauth2.auth import ClientAuth
from authlib.oauth2.rfc6749.parameters import prepare_grant_uri, prepare_token_request
from authlib.oauth2.rfc7636 import create_s256_code_challenge
from authlib.oidc.core import CodeIDToken
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet
from joserfc.jws import JWSRegistry

from dfslib.config import is_private_channel
from dfslib.errors import AccessDenied, LimitReached, Unavailable
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.security.keys import mac
from dfslib.transfer.peer_session import why_no_answer
from dfslib.wire.logins import OidcStartBody
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.access")
T = TypeVar("T")

_TIMEOUT_S: Final = 5.0
"""For each request. A login makes up to four."""
_ANSWER_BYTES_MAX: Final = 1 << 20
_LOGINS_MAX: Final = 32
"""How many logins may wait for the provider at once."""
_LEEWAY_S: Final = 120
_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "Ed25519")
"""Only public keys: with `none` or an HMAC, the token would prove nothing."""


class _Configuration(msgspec.Struct, frozen=True):
    """The fields of OpenID Connect Discovery 1.0, section 3, that DFS uses."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    scopes_supported: tuple[str, ...] = ()
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class _Tokens(msgspec.Struct, frozen=True):
    id_token: str = ""
    access_token: str = ""
    error: str = ""


class Provider:
    """Its methods raise Unavailable if the provider fails or is misconfigured, and LimitReached if too many wait."""

    def __init__(self, settings: Mapping[str, Any], clock: Clock, chance: Random) -> None:
        """No request is made before the first login, so the namenode starts while the provider is down."""
        self._settings = settings
        self._clock = clock
        self._chance = chance
        self._client_id: str = settings["DFS_OIDC_CLIENT_ID"]
        self._redirect_url: str = settings["DFS_OIDC_REDIRECT_URL"]
        self._tls = ssl.create_default_context(cafile=settings["DFS_OIDC_CA"])
        self._waiting = 0

    async def start(self) -> OidcStartBody:
        """Return the URL at which a browser logs in."""
        async with self._session() as http:
            found = await self._configuration(http)
        verifier = self._chance.randbytes(32).hex()
        usual = "openid profile email" + (" groups" if "groups" in found.scopes_supported else "")
        state = _derived(verifier, "state")
        url = prepare_grant_uri(
            found.authorization_endpoint,
            self._client_id,
            "code",
            self._redirect_url,
            self._settings["DFS_OIDC_SCOPES"] or usual,
            state,
            nonce=_derived(verifier, "nonce"),
            code_challenge=create_s256_code_challenge(verifier),
            code_challenge_method="S256",
        )
        return OidcStartBody(url, state, verifier)

    async def claims(self, code: str, verifier: str) -> dict[str, Any]:
        """Redeem a code, and return the verified claims about its user. Raises AccessDenied for a wrong code too."""
        async with self._session() as http:
            found = await self._configuration(http)
            tokens = await self._redeem(http, found, code, verifier)
            keys = await _fetch(http, "GET", found.jwks_uri, dict[str, Any])  # each time, so keys can be replaced
            claims = self._verified(tokens, keys, found.issuer, _derived(verifier, "nonce"))
            wanted = (self._settings["DFS_OIDC_NAME_CLAIM"], self._settings["DFS_OIDC_GROUPS_CLAIM"])
            if not found.userinfo_endpoint or all(
                name in claims or name.partition(".")[0] in claims for name in wanted
            ):
                return claims
            bearer = {"Authorization": f"Bearer {tokens.access_token}"}
            more = await _fetch(http, "GET", found.userinfo_endpoint, dict[str, Any], bearer)
        if more.get("sub") != claims["sub"]:
            raise _failure("its user information is about another user")
        return more | claims

    @asynccontextmanager
    async def _session(self) -> AsyncIterator[aiohttp.ClientSession]:
        if self._waiting >= _LOGINS_MAX:
            raise LimitReached("too many logins are waiting for the provider: try again in a few seconds")
        self._waiting += 1
        try:
            connector, timeout = aiohttp.TCPConnector(ssl=self._tls), aiohttp.ClientTimeout(total=_TIMEOUT_S)
            async with aiohttp.ClientSession(connector=connector, timeout=timeout) as http:
                yield http
        finally:
            self._waiting -= 1

    async def _configuration(self, http: aiohttp.ClientSession) -> _Configuration:
        """Fetch the configuration. It is not kept, so that a user learns from DFS that the provider is down."""
        issuer: str = self._settings["DFS_OIDC_ISSUER"]
        found = await _fetch(http, "GET", f"{issuer}/.well-known/openid-configuration", _Configuration)
        if found.issuer.rstrip("/") != issuer:
            raise _failure(f"it calls itself {found.issuer[:200]!r}, which differs from DFS_OIDC_ISSUER")
        urls = (found.authorization_endpoint, found.token_endpoint, found.jwks_uri, found.userinfo_endpoint or issuer)
        if not all(map(is_private_channel, urls)):
            raise _failure("its configuration names an endpoint without HTTPS")
        return found

    async def _redeem(self, http: aiohttp.ClientSession, found: _Configuration, code: str, verifier: str) -> _Tokens:
        secret = self._settings["DFS_OIDC_CLIENT_SECRET_FILE"]
        takes_basic = "client_secret_basic" in found.token_endpoint_auth_methods_supported
        method = "none" if secret is None else "client_secret_basic" if takes_basic else "client_secret_post"
        url, headers, body = ClientAuth(self._client_id, secret, method).prepare(
            "POST",
            found.token_endpoint,
            {"Content-Type": "application/x-www-form-urlencoded"},
            prepare_token_request("authorization_code", "", self._redirect_url, code=code, code_verifier=verifier),
        )
        tokens = await _fetch(http, "POST", url, _Tokens, headers, body, statuses=(200, 400, 401))
        if tokens.error == "invalid_grant":
            raise AccessDenied("the provider refused this login, which may have expired: log in again")
        if tokens.error or not tokens.id_token:
            problem = repr(tokens.error[:100]) if tokens.error else "no ID token"
            raise _failure(f"it answered {problem}: check DFS_OIDC_CLIENT_ID, its secret and DFS_OIDC_SCOPES")
        return tokens

    def _verified(self, tokens: _Tokens, keys: Any, issuer: str, nonce: str) -> dict[str, Any]:
        try:
            registry = JWSRegistry(algorithms=_ALGORITHMS, strict_check_header=False)
            token = jwt.decode(tokens.id_token, KeySet.import_key_set(keys), registry=registry)
            expected = {"client_id": self._client_id, "nonce": nonce, "access_token": tokens.access_token}
            claims = CodeIDToken(token.claims, token.header, {"iss": {"essential": True, "value": issuer}}, expected)
            claims.validate(now=self._clock.wall_ns() // 10**9, leeway=_LEEWAY_S)
        except (JoseError, ValueError, KeyError, TypeError) as error:  # the last three for malformed keys
            raise _failure(f"its ID token is not valid ({str(error)[:200]})") from None
        if not isinstance(claims["sub"], str) or not claims["sub"]:
            raise _failure("its ID token names no user")
        return dict(claims)


def _derived(verifier: str, purpose: str) -> str:
    return mac(verifier.encode(), purpose).hex()


async def _fetch(
    http: aiohttp.ClientSession,
    method: str,
    url: str,
    kind: type[T],
    headers: Mapping[str, str] | None = None,
    body: str | None = None,
    statuses: tuple[int, ...] = (200,),
) -> T:
    """Return a JSON answer. A redirect is not followed, because it could send the client's secret elsewhere."""
    data = bytearray()
    try:
        all_headers = {"Accept": "application/json", **(headers or {})}
        async with http.request(method, url, headers=all_headers, data=body, allow_redirects=False) as answer:
            if answer.status not in statuses:
                raise _failure(f"{url} answered with status {answer.status}")
            async for piece in answer.content.iter_any():
                data += piece
                if len(data) > _ANSWER_BYTES_MAX:
                    raise _failure(f"the answer of {url} is too long")
        return msgspec.json.decode(data, type=kind)
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        raise _failure(f"{url} does not answer: {why_no_answer(error)}") from None
    except UNDECODABLE as error:
        raise _failure(f"the answer of {url} is malformed: {error}") from None


def _failure(reason: str) -> Unavailable:
    log.warning(event("OIDC provider failed", reason=reason))
    return Unavailable(f"cannot log in through the OIDC provider: {reason}. Passwords and tokens still work")
