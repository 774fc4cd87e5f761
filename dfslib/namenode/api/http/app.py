"""The namenode's HTTP application: its routes, middleware, health check and metrics."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from itertools import chain
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Middleware
from prometheus_client import CONTENT_TYPE_LATEST

from dfslib.namenode.api.http.metrics import Metrics
from dfslib.namenode.api.http.shares.serving import keep_links_private
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.transfer.answers import answer_json
from dfslib.transfer.browsers import HostNames, guard
from dfslib.transfer.cors import Origins
from dfslib.transfer.error_pages import is_navigation
from dfslib.transfer.http_errors import Listener, error_middleware
from dfslib.transfer.routing import add_routes
from dfslib.wire import messages, routes
from dfslib.wire.events import CONTENT_TYPE

_ALWAYS: Final = frozenset(
    {
        "/",
        routes.CLUSTER,
        routes.CLUSTER_ACTIVITY,
        routes.CLUSTER_APPROVE,
        routes.CLUSTER_NODES,
        routes.CLUSTER_ENROL,
        routes.CLUSTER_JOIN,
        routes.CLUSTER_RESTORE,
        routes.CLUSTER_BACKUP,
        routes.CLUSTER_BACKUP_CHECK,
        routes.CLUSTER_OPEN,
        routes.METRICS,
        routes.LOGIN,
        routes.LOGOUT,
        routes.BROWSER_ALIASES[routes.METRICS],
    }
)
"""The routes that are also served while the namenode waits for its metadata."""


def make_app(
    route_tables: Sequence[Sequence[web.RouteDef]],
    metrics: Metrics,
    lifespan: Callable[[web.Application], AsyncIterator[None]],
    cluster: Cluster,
    require_open: Callable[[web.Request], None],
    check_writable: Callable[[], None],
    names: HostNames,
    origins: Origins,
    admission: Middleware,
    refusals: Listener,
) -> web.Application:
    """Build the application.

    `lifespan` starts and stops the background work. Until the cluster is open, `require_open` refuses all routes except
    those in `_ALWAYS`. `admission` checks each client's rights, and `refusals` logs refused requests. `check_writable`
    raises the error that a write would get now.
    """

    guard_browsers = guard(names, origins)

    def guard_all(request: web.Request) -> web.Response | None:
        answer = guard_browsers(request)
        if answer is None and cluster.state is not State.OPEN and not _is_always_served(request):
            require_open(request)
        return answer

    async def add_headers(request: web.Request, response: web.StreamResponse) -> None:
        if "Origin" in request.headers:
            await origins.add_headers(request, response)
        if is_navigation(request):  # after a logout, the Back button would otherwise show a cached listing or file
            response.headers["Cache-Control"] = "no-store"
        keep_links_private(request, response)

    def count(request: web.Request, response: web.StreamResponse) -> None:
        metrics.count(request.method, response.status)
        metrics.traffic.count_http(request)

    async def healthz(request: web.Request) -> web.Response:
        if routes.READY in request.query and cluster.state is State.OPEN:
            check_writable()
        return answer_json(messages.HealthBody("ok"))

    async def scrape(_: web.Request) -> web.Response:
        return web.Response(body=metrics.text(), headers={"Content-Type": CONTENT_TYPE_LATEST})

    app = web.Application(middlewares=[error_middleware(refusals, count, guard=guard_all), admission])
    app.on_response_prepare.append(add_headers)
    served = [*chain(*route_tables), web.get(routes.HEALTHZ, healthz), web.get(routes.METRICS, scrape)]
    aliases = routes.BROWSER_ALIASES
    served += [web.route(one.method, aliases[one.path], one.handler) for one in served if one.path in aliases]
    add_routes(app, served)
    app.cleanup_ctx.append(lifespan)
    return app


def _is_always_served(request: web.Request) -> bool:
    if request.path == routes.EVENTS:  # an EventSource does not reconnect after an error response
        return CONTENT_TYPE in request.headers.get("Accept", "")
    asks_readiness = request.path == routes.HEALTHZ and routes.READY in request.query
    return request.path in _ALWAYS or request.path.startswith(f"{routes.PAGE}/") or asks_readiness
