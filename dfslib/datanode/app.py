"""The datanode's HTTP application: routes, error mapping, health check and metrics."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager

from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST

from dfslib.datanode.services import SERVICES, Services
from dfslib.datanode.web.admission import admitted
from dfslib.datanode.web.archive_routes import get_batch, get_tree
from dfslib.datanode.web.block_routes import delete_block, get_block, get_part, put_block, sync_blocks
from dfslib.datanode.web.file_routes import get_file
from dfslib.datanode.web.log_routes import close_sockets_on_shutdown, follow_log, get_log
from dfslib.datanode.web.metadata_routes import delete_metadata, get_metadata, list_metadata, put_metadata
from dfslib.datanode.web.proof_routes import prove_blocks
from dfslib.datanode.web.reads import get_blocks
from dfslib.datanode.web.stripe_routes import encode_block
from dfslib.errors import Unavailable
from dfslib.transfer.answers import answer_json
from dfslib.transfer.browsers import HostNames, guard
from dfslib.transfer.cors import Origins
from dfslib.transfer.http_errors import error_middleware
from dfslib.transfer.refusals import audit_refusals
from dfslib.transfer.routing import add_routes
from dfslib.wire import messages, routes


def make_app(
    services: Callable[[], AbstractAsyncContextManager[Services]],
    is_registered: Callable[[], bool],
    is_ready: Callable[[], bool],
    names: HostNames,
    origins: Origins,
    monotonic: Callable[[], float],
) -> web.Application:
    """Build the datanode's HTTP application.

    The application enters the `services` context manager at startup, and fails to start if that raises. It exits the
    context manager at shutdown.
    """
    app = web.Application(
        middlewares=[error_middleware(audit_refusals(monotonic), guard=guard(names, origins)), admitted]
    )
    app.on_response_prepare.append(origins.add_headers)

    async def lifespan(running: web.Application) -> AsyncIterator[None]:
        async with services() as made:
            running[SERVICES] = made
            yield

    async def healthz(request: web.Request) -> web.Response:
        if routes.READY in request.query and is_ready():
            return answer_json(messages.HealthBody("ok"))
        if not is_registered():
            raise Unavailable("this datanode has not registered with the namenode yet")
        if routes.READY in request.query:
            raise Unavailable("not ready yet: the cluster has not been fully replicated since this datanode started")
        return answer_json(messages.HealthBody("ok"))

    async def metrics(request: web.Request) -> web.Response:
        return web.Response(body=request.app[SERVICES].metrics.text(), headers={"Content-Type": CONTENT_TYPE_LATEST})

    app.cleanup_ctx.append(lifespan)
    close_sockets_on_shutdown(app)
    add_routes(
        app,
        [
            web.get(routes.BLOCKS, get_blocks),
            web.put(f"{routes.BLOCKS}/{{block}}", put_block),
            web.get(f"{routes.BLOCKS}/{{block}}", get_block),
            web.delete(f"{routes.BLOCKS}/{{block}}", delete_block),
            web.get(f"{routes.BLOCKS}/{{block}}/{{part}}", get_part),
            web.get(routes.METADATA, list_metadata),
            web.put(f"{routes.METADATA}/{{name:[^/]*}}", put_metadata),
            web.get(f"{routes.METADATA}/{{name:[^/]*}}", get_metadata),
            web.delete(f"{routes.METADATA}/{{name:[^/]*}}", delete_metadata),
            web.get(routes.LOG, follow_log),
            web.get(f"{routes.LOG}/{{name:[^/]*}}", get_log),
            web.get(routes.PROOFS, prove_blocks),
            web.post(routes.STRIPES, encode_block),
            web.post(routes.SYNC, sync_blocks),
            web.get(f"{routes.FILES}/{{ino}}/{{version}}/{{name:[^/]*}}", get_file),
            web.post(routes.BATCH, get_batch),
            web.get(f"{routes.TREES}/{{name:[^/]*}}", get_tree),
            web.get(routes.HEALTHZ, healthz),
            web.get(routes.METRICS, metrics),
        ],
    )
    return app
