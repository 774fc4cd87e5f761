"""The exporter's HTTP application: who may ask, and for what."""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.datanode.web.whole_files import in_thread
from dfslib.errors import AccessDenied, InvalidArgument, Unavailable
from dfslib.export.answering import Asker, answer
from dfslib.export.archive import answer_archive
from dfslib.export.connections import close_with, converse
from dfslib.export.locks import Locks
from dfslib.export.sending import answer_file
from dfslib.export.services import SERVICES, Services
from dfslib.export.uploads import receive, wanted_of
from dfslib.model import User
from dfslib.security import access_tokens
from dfslib.security.signatures import Message
from dfslib.transfer.answers import answer_json
from dfslib.transfer.browsers import HostNames, guard
from dfslib.transfer.cors import Origins
from dfslib.transfer.http_errors import error_middleware, error_response
from dfslib.transfer.refusals import audit_refusals
from dfslib.transfer.routing import add_routes
from dfslib.wire import exports as wire
from dfslib.wire import messages, routes
from dfslib.wire.content_types import sent_headers
from dfslib.wire.paths import decode_component, parse_query
from dfslib.wire.undecodable import UNDECODABLE

_USER: Final = re.compile(rb"\d{1,10}(,\d{1,10}){1,1000}")


def make_app(
    services: Callable[[], AbstractAsyncContextManager[Services]],
    is_offered: Callable[[], bool],
    names: HostNames,
    origins: Origins,
    monotonic: Callable[[], float],
) -> web.Application:
    """`services` is entered when it starts and left when it ends; its start raises what that raises."""
    app = web.Application(middlewares=[error_middleware(audit_refusals(monotonic)), guard(names, origins)])
    app.on_response_prepare.append(origins.add_headers)

    async def life(running: web.Application) -> AsyncIterator[None]:
        async with services() as made:
            running[SERVICES] = made
            yield

    async def healthz(request: web.Request) -> web.Response:
        who = {routes.HEADER_CHALLENGE: request.app[SERVICES].trust.challenge}  # by it the namenode knows this process
        if not is_offered():
            return error_response(Unavailable("the namenode does not know of this exporter yet"), who)
        return answer_json(messages.HealthBody("ok"), 200, who)

    app.cleanup_ctx.append(life)
    close_with(app)
    add_routes(
        app,
        [
            web.get(f"{routes.EXPORTS}/{{ino}}", ask, allow_head=False),
            web.post(f"{routes.EXPORTS}/{{ino}}", ask),
            web.get(f"{routes.EXPORTS}/{{ino}}/{{path:[\\s\\S]*}}", get_file),
            web.put(f"{routes.EXPORTS}/{{ino}}/{{path:[\\s\\S]*}}", put_file),
            web.get(routes.HEALTHZ, healthz),
        ],
    )
    return app


async def ask(request: web.Request) -> web.StreamResponse:
    """One operation, or a WebSocket for many."""
    services, ino = request.app[SERVICES], request.match_info["ino"]
    query = parse_query(request.rel_url.raw_query_string)
    user = query.get(routes.USER, b"")
    writes = _may(request, services, access_tokens.of_export(ino, user, writes=True), query)
    if not writes:
        _require(request, services, access_tokens.of_export(ino, user), query)
    export = services.export(ino)
    if not writes:
        export = export._replace(changes=None)
    if routes.ASK not in query:
        what = access_tokens.of_export(ino, user, writes=writes)
        with _locks(services, f"{ino} {user!r}", query) as locks:
            may_ask = partial(_may, request, services, what, query)
            return await converse(request, services, export, _user(user), locks, may_ask)
    try:
        asked = wire.decode_operation(urlsafe_b64decode(query[routes.ASK]))
    except (ValueError, *UNDECODABLE) as error:
        raise InvalidArgument(f"this is no operation: {error}") from None
    if isinstance(asked, wire.Change) and request.method != "POST":
        raise InvalidArgument("changes are asked for with POST")
    named = query.get(routes.REQUEST, b"").decode("ascii", "replace")
    found = await answer(services, export, wire.Ask(0, asked, named), Asker(_user(user)))
    return web.Response(body=wire.encode(found), content_type="application/msgpack")


@contextmanager
def _locks(services: Services, about: str, query: dict[str, bytes]) -> Iterator[Locks | None]:
    """Those of who connects; None where he does not say who he is. Raises LockLost."""
    if routes.CLIENT not in query:
        yield None
        return
    with services.clients.connected(f"{about} {query[routes.CLIENT]!r}", holds=routes.HOLDS in query) as locks:
        yield locks


async def get_file(request: web.Request) -> web.StreamResponse:
    """GET and HEAD of a file, or of a directory as an archive."""
    services, ino = request.app[SERVICES], request.match_info["ino"]
    path = decode_component(request.rel_url.raw_path.split("/", 3)[3])
    query = parse_query(request.rel_url.raw_query_string)
    user = query.get(routes.USER, b"")
    _require(request, services, access_tokens.of_exported(ino, path, user), query)
    if routes.ARCHIVE in query:
        return await answer_archive(request, services.pool, services.export(ino), path, _user(user))
    file = await in_thread(services.pool, partial(services.export(ino).folder.open, path, _user(user)))
    try:
        # The URL is the same for every content: who keeps one has to ask whether it is the present one.
        headers = sent_headers(path.rpartition(b"/")[2], to_be_saved=routes.DOWNLOAD in query)
        headers = {**headers, "Cache-Control": "private, no-cache"}
        return await answer_file(request, services.pool, file, headers, services.new_name, services.disk)
    finally:
        file.close()


async def put_file(request: web.Request) -> web.StreamResponse:
    """For the namenode, which has the body from a client."""
    services, ino = request.app[SERVICES], request.match_info["ino"]
    path = decode_component(request.rel_url.raw_path.split("/", 3)[3])
    query = parse_query(request.rel_url.raw_query_string)
    _require(request, services, None, query)
    named = query.get(routes.REQUEST, b"").decode("ascii", "replace")
    user = _user(query.get(routes.USER, b""))
    return await receive(request, services, services.export(ino), path, user, wanted_of(query), named)


def _require(
    request: web.Request, services: Services, what: access_tokens.Scope | None, query: dict[str, bytes]
) -> None:
    """Raises AccessDenied."""
    if not _may(request, services, what, query):
        raise AccessDenied("this needs a pass for it, which the namenode gives, and which expires: ask there")


def _may(request: web.Request, services: Services, what: access_tokens.Scope | None, query: dict[str, bytes]) -> bool:
    """Whether the namenode asks, or somebody with its pass; None: there is none for it."""
    trust, signature = services.trust, request.headers.get(routes.HEADER_SIGNATURE)
    if signature is not None:
        about = routes.signed_headers(request.headers)
        return trust.is_of_namenode(signature, Message(request.method, request.raw_path, about=about))
    shown = request.headers.get(routes.HEADER_PASS) or query.get(routes.PASS, b"").decode("ascii", "replace")
    return what is not None and trust.is_given_for(what, shown)


def _user(text: bytes) -> User | None:
    """For whom modes hold; None for root. Raises InvalidArgument."""
    if not text:
        return None
    if not _USER.fullmatch(text):
        raise InvalidArgument("a user is numbers with commas between them: his own, and those of his groups")
    uid, gid, *groups = map(int, text.split(b","))
    return User(uid, gid, tuple(groups))
