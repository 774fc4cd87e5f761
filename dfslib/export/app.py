"""The exporter's HTTP application: routes and authorization."""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import AccessDenied, InvalidArgument, Unavailable
from dfslib.export.archive import answer_archive
from dfslib.export.connections import close_sockets_on_shutdown, serve_websocket
from dfslib.export.locks import Locks
from dfslib.export.operations import Caller, answer
from dfslib.export.sending import answer_file
from dfslib.export.services import SERVICES, Services
from dfslib.export.uploads import parse_options, receive
from dfslib.model import User
from dfslib.security import access_tokens
from dfslib.security.signatures import Message
from dfslib.transfer.answers import answer_json
from dfslib.transfer.browsers import HostNames, guard
from dfslib.transfer.cors import Origins
from dfslib.transfer.http_errors import error_middleware, error_response
from dfslib.transfer.refusals import audit_refusals
from dfslib.transfer.routing import add_routes
from dfslib.transfer.whole_files import in_thread
from dfslib.wire import exports as wire
from dfslib.wire import messages, routes
from dfslib.wire.content_types import sent_headers
from dfslib.wire.paths import decode_component, parse_query
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.unknown import REFUSAL, is_unknown

_USER: Final = re.compile(rb"\d{1,10}(,\d{1,10}){1,1000}")


def make_app(
    services: Callable[[], AbstractAsyncContextManager[Services]],
    is_offered: Callable[[], bool],
    names: HostNames,
    origins: Origins,
    monotonic: Callable[[], float],
) -> web.Application:
    """Build the exporter's HTTP application.

    The application enters the `services` context manager at startup, and fails to start if that raises. It exits the
    context manager at shutdown.
    """
    app = web.Application(middlewares=[error_middleware(audit_refusals(monotonic), guard=guard(names, origins))])
    app.on_response_prepare.append(origins.add_headers)

    async def lifespan(running: web.Application) -> AsyncIterator[None]:
        async with services() as made:
            running[SERVICES] = made
            yield

    async def healthz(request: web.Request) -> web.Response:
        # identifies this process to the namenode
        who = {routes.HEADER_CHALLENGE: request.app[SERVICES].trust.challenge}
        if not is_offered():
            return error_response(Unavailable("this exporter has not registered with the namenode yet"), who)
        return answer_json(messages.HealthBody("ok"), 200, who)

    app.cleanup_ctx.append(lifespan)
    close_sockets_on_shutdown(app)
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
    """Handle `/exports/INO`: execute the file operation encoded in the query, or open a WebSocket if it has none."""
    services, ino = request.app[SERVICES], request.match_info["ino"]
    query = parse_query(request.rel_url.raw_query_string)
    user = query.get(routes.USER, b"")
    writes = _may(request, services, access_tokens.of_export(ino, user, writes=True), query)
    if not writes:
        _require(request, services, access_tokens.of_export(ino, user), query)
    numbers, reader = routes.split_user(user)
    await services.readers.require(reader)
    export = services.export(ino)
    if not writes:
        export = export._replace(changes=None)
    if routes.ASK not in query:
        what = access_tokens.of_export(ino, user, writes=writes)
        with _locks(services, f"{ino} {numbers!r}", query) as locks:
            may_ask = partial(_may, request, services, what, query)
            async with services.fences.admitted(reader, locks) as fence:
                return await serve_websocket(request, services, export, _user(numbers), locks, may_ask, fence)
    try:
        if is_unknown(encoded := urlsafe_b64decode(query[routes.ASK]), wire.Operation):
            raise REFUSAL.again()
        operation = wire.decode_operation(encoded)
    except (ValueError, *UNDECODABLE) as error:
        raise InvalidArgument(f"invalid export operation: {error}") from None
    if isinstance(operation, wire.Change) and request.method != "POST":
        raise InvalidArgument("operations that change files must use POST")
    named = query.get(routes.REQUEST, b"").decode("ascii", "replace")
    found = await answer(services, export, wire.Ask(0, operation, named), Caller(_user(numbers)))
    return web.Response(body=wire.encode(found), content_type="application/msgpack")


@contextmanager
def _locks(services: Services, about: str, query: dict[str, bytes]) -> Iterator[Locks | None]:
    """Yield the connecting client's locks, or None if it sent no client ID. Raises LockLost."""
    if routes.CLIENT not in query:
        yield None
        return
    with services.clients.connected(f"{about} {query[routes.CLIENT]!r}", holds=routes.HOLDS in query) as locks:
        yield locks


async def get_file(request: web.Request) -> web.StreamResponse:
    """Serve a file, or a directory as a tar archive, for GET and HEAD."""
    services, ino = request.app[SERVICES], request.match_info["ino"]
    path = decode_component(request.rel_url.raw_path.split("/", 3)[3])
    query = parse_query(request.rel_url.raw_query_string)
    user = query.get(routes.USER, b"")
    _require(request, services, access_tokens.of_exported(ino, path, user), query)
    user, reader = routes.split_user(user)
    await services.readers.require(reader)
    if routes.ARCHIVE in query:
        return await answer_archive(request, services.pool, services.export(ino), path, _user(user))
    file = await in_thread(services.pool, partial(services.export(ino).folder.open, path, _user(user)))
    try:
        # The URL does not change with the content, so caches must revalidate.
        headers = sent_headers(path.rpartition(b"/")[2], to_be_saved=routes.DOWNLOAD in query)
        headers = {**headers, "Cache-Control": "private, no-cache"}
        return await answer_file(request, services.pool, file, headers, services.new_name, services.disk)
    finally:
        file.close()


async def put_file(request: web.Request) -> web.StreamResponse:
    """Store an upload that the namenode forwards from a client."""
    services, ino = request.app[SERVICES], request.match_info["ino"]
    path = decode_component(request.rel_url.raw_path.split("/", 3)[3])
    query = parse_query(request.rel_url.raw_query_string)
    _require(request, services, None, query)
    named = query.get(routes.REQUEST, b"").decode("ascii", "replace")
    user = _user(query.get(routes.USER, b""))
    return await receive(request, services, services.export(ino), path, user, parse_options(query), named)


def _require(
    request: web.Request, services: Services, what: access_tokens.Scope | None, query: dict[str, bytes]
) -> None:
    """Raise AccessDenied unless the namenode signed the request or issued its access token for the scope `what`."""
    if not _may(request, services, what, query):
        raise AccessDenied("the access token is missing, invalid or expired: request the path from the namenode again")


def _may(request: web.Request, services: Services, what: access_tokens.Scope | None, query: dict[str, bytes]) -> bool:
    """Return whether the namenode signed the request or issued its access token for the scope `what`.

    If `what` is None, only a signature is accepted.
    """
    trust, signature = services.trust, request.headers.get(routes.HEADER_SIGNATURE)
    if signature is not None:
        about = routes.signed_headers(request.headers)
        return trust.is_signed_by_namenode(signature, Message(request.method, request.raw_path, about=about))
    token = request.headers.get(routes.HEADER_PASS) or query.get(routes.PASS, b"").decode("ascii", "replace")
    return what is not None and trust.is_issued_for(what, token)


def _user(text: bytes) -> User | None:
    """Parse the user whose permissions apply; None means root. Raises InvalidArgument."""
    if not text:
        return None
    if not _USER.fullmatch(text):
        raise InvalidArgument("invalid user: expected UID,GID, optionally followed by more group IDs")
    uid, gid, *groups = map(int, text.split(b","))
    return User(uid, gid, tuple(groups))
