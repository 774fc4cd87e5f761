"""Register a server's routes, with handlers for unknown paths and methods.

By default aiohttp answers `Expect: 100-continue` before any handler has checked the request, even if there is no
handler. Here `100 Continue` is sent only when a handler reads the body (see body.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Final, NoReturn

from aiohttp import web

from dfslib.transfer.http_errors import Handler

_ANY: Final = "*"


def add_routes(app: web.Application, routes: Iterable[web.RouteDef]) -> None:
    """Register all of the application's routes."""
    by_path: dict[str, list[web.RouteDef]] = {}  # aiohttp joins routes to one resource only if they are adjacent
    for route in routes:
        by_path.setdefault(route.path, []).append(route)
    for route in chain(*by_path.values()):
        web.RouteDef(
            route.method, route.path, route.handler, {**route.kwargs, "expect_handler": decide_later}
        ).register(app.router)
    for resource in list(app.router.resources()):
        methods = {route.method for route in resource}
        if isinstance(resource, web.Resource):
            resource.add_route(_ANY, _refuse_method(methods), expect_handler=decide_later)
    app.router.add_route(_ANY, r"/{path:[\s\S]*}", _not_found, expect_handler=decide_later)


def declared_path(route: web.AbstractRoute) -> str | None:
    """Return a route's pattern as declared in wire/api.py, or None for an unknown path or method."""
    return None if route.method == _ANY or route.resource is None else route.resource.canonical


async def decide_later(_: web.Request) -> None:
    """Handle `Expect: 100-continue` by sending nothing yet. `body.accept_body` sends `100 Continue` later."""


def _refuse_method(allowed: set[str]) -> Handler:
    async def refuse(request: web.Request) -> web.Response:
        if request.method == "OPTIONS":
            return web.Response(status=204, headers={"Allow": ", ".join(sorted({*allowed, "OPTIONS"}))})
        raise web.HTTPMethodNotAllowed(request.method, sorted(allowed))

    return refuse


async def _not_found(_: web.Request) -> NoReturn:
    raise web.HTTPNotFound
