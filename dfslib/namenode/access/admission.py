"""Who is answered: the table of addresses (wire/api.py) says whom each is for, and here he shows it."""

from __future__ import annotations

import asyncio
import binascii
from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Middleware

from dfslib.errors import AccessDenied, NoToken
from dfslib.model import Rights
from dfslib.namenode.access.clients import Clients, require_writing
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.checkpoint.cluster import Cluster, State
from dfslib.namenode.operations.principal import ANYBODY, THE_CLUSTER, Principal
from dfslib.runtime.audit import NOBODY_KNOWN, tell
from dfslib.runtime.rates import payer_at
from dfslib.security.tokens import is_token, read_token
from dfslib.transfer.browsers import is_on_loopback
from dfslib.transfer.http_errors import Handler
from dfslib.transfer.routing import declared_path
from dfslib.wire import routes
from dfslib.wire.api import Who, asked_of_namenode

_WHO: Final = web.RequestKey("who", Principal)
COOKIE: Final = "dfs_token"
_RUNNING_IT: Final = (Who.ADMIN, Who.KEEPER)
_READING: Final = frozenset({"GET", "HEAD"})
_FORWARDED: Final = ("Forwarded", "X-Forwarded-For", "X-Real-IP", "Via")


def admission(
    clients: Clients,
    cluster: Cluster,
    limits: Limits,
    before_change: Callable[[], Awaitable[None]],
    free: Callable[[web.Request], Awaitable[None]],
) -> Middleware:
    """The middleware that lets a handler answer none but those whom its address is for; who that is, is in `who_asks`.
    They wait for `free` first: it returns when mounts have told all that they have done to what a request is about.
    Who may change something waits for `before_change`, too."""

    @web.middleware
    async def admitted(request: web.Request, handler: Handler) -> web.StreamResponse:
        path = declared_path(request)
        who = Who.OPEN if path is None else asked_of_namenode(request.method, path)
        try:
            if path is not None and who not in (Who.OPEN, Who.NODE, Who.PASS):
                try:
                    admit(clients, cluster, request, who, path)
                finally:  # who is not let in has asked, too
                    if (wait_s := limits.ask(payer_of(request))) > 0:
                        await asyncio.sleep(wait_s)
                if cluster.state is State.OPEN and (_is_change(request, path) or path == routes.SESSION):
                    await before_change()
            await free(request)
            response = await handler(request)
        except (NoToken, AccessDenied):  # told with all others (transfer/refusals.py)
            raise
        except BaseException as error:  # some of it may have been done
            if who in _RUNNING_IT:
                tell("administration", request, name_of(request), failed=str(error) or "the client has gone")
            raise
        if who in _RUNNING_IT:
            tell("administration", request, name_of(request), status=response.status)
        return response

    return admitted


def ask_again(clients: Clients, request: web.Request) -> Principal:
    """Who is answered for longer than he may have the right to. Raises NoToken."""
    who = clients.who(shown_token(request))
    clients.check(who)
    return who


def name_of(request: web.Request) -> str:
    """For the audit."""
    who, shown = who_asks(request), read_token(shown_token(request))
    return "key" if who.is_trusted else shown.id if shown is not None else NOBODY_KNOWN


def who_asks(request: web.Request) -> Principal:
    """As he has shown to `admission`."""
    who: Principal = request.get(_WHO, ANYBODY)
    return who


def payer_of(request: web.Request) -> str:
    """Whose limits it counts for (limits.py). Who runs the cluster has none."""
    who = who_asks(request)
    if who.is_trusted or (who.token and who.rights is Rights.ADMIN):
        return ""
    return who.token or payer_at(request.remote or "")


def admit(clients: Clients, cluster: Cluster, request: web.Request, what: Who, path: str) -> None:
    """Find out who asks, and whether `path` is for him. Raises NoToken, AccessDenied, and Unavailable where it cannot
    be told yet."""
    shown = shown_token(request)
    if cluster.state is State.CHECKING:  # nobody can tell yet who has a token; nor is anything told but how it is
        request[_WHO] = THE_CLUSTER if clients.has_root(shown) else ANYBODY
        if what in _RUNNING_IT and not who_asks(request).is_trusted:
            cluster.require_open()
        return
    request[_WHO] = who = clients.who(shown)
    if what is Who.ADMIN and cluster.state is not State.OPEN and clients.are_closed and not is_from_here(request):
        if not who.is_trusted:
            raise NoToken(
                "while the metadata is not served this is for who has the cluster's key, or is on the namenode's host"
            )
        return
    if what is Who.KEEPER:
        _require_keeper(clients, request, who)
        return
    if not who.token:  # one that is shown was looked at just now
        clients.check(who)
    if what is Who.ADMIN and who.rights is not Rights.ADMIN:
        raise AccessDenied("this is for who runs the cluster: it takes an admin token")
    if what is Who.WHOLE and who.is_bound:
        raise AccessDenied("this takes a token for all of the tree, and not for one directory or user")
    if _is_change(request, path):
        require_writing(who)


def _is_change(request: web.Request, path: str) -> bool:
    return request.method not in _READING and path != routes.BATCH


def _require_keeper(clients: Clients, request: web.Request, who: Principal) -> None:
    """Raises NoToken, AccessDenied."""
    if who is THE_CLUSTER or (who.token and who.rights is Rights.ADMIN):
        return
    if is_from_here(request) and not clients.had_admin():
        return
    if who.token:
        raise AccessDenied("tokens are given by who runs the cluster: it takes an admin token")
    raise NoToken(
        "tokens are given by who has an admin token, or the cluster's key: on the namenode's host, "
        "`dfs token create --data-dir` with the folder of its metadata"
    )


def is_from_here(request: web.Request) -> bool:
    """Whether it comes from the namenode's host, as far as proxies there tell."""
    return is_on_loopback(request.transport) and not any(name in request.headers for name in _FORWARDED)


def shown_token(request: web.Request) -> str:
    """As a header, as a password, or in a browser's cookie; empty where there is none."""
    headers: Mapping[str, str] = request.headers
    kind, _, value = headers.get("Authorization", "").partition(" ")
    if kind.lower() == "bearer":
        return value.strip()
    if not kind and "Cookie" not in headers:
        return ""
    password = _password(value) if kind.lower() == "basic" else ""
    return password if is_token(password) else request.cookies.get(COOKIE, password)  # it may be a proxy's


def _password(basic: str) -> str:
    """RFC 7617."""
    try:
        return b64decode(basic, validate=True).decode("ascii", "replace").partition(":")[2]
    except (binascii.Error, ValueError):
        return ""
