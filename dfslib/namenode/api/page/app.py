"""The web page at `/` and the API reference at `/docs`, served from `assets`. They load nothing from other hosts."""

from __future__ import annotations

import json
import mimetypes
from collections.abc import Callable
from functools import cache
from importlib.resources import files
from typing import Final

from aiohttp import web
from swagger_ui_bundle import swagger_ui_path

from dfslib.errors import NoSuchAddress
from dfslib.namenode.api.page.listing import wants_html
from dfslib.transfer.answers import answer_json
from dfslib.transfer.compressing import compressed
from dfslib.transfer.http_errors import Handler
from dfslib.version import VERSION
from dfslib.wire import messages, routes
from dfslib.wire.openapi import document

_POLICY: Final = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "connect-src *",  # file contents come from datanodes at any address
        "img-src * data:",
        "media-src *",
        "frame-src *",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
    )
)
_SWAGGER: Final = ("swagger-ui-bundle.js", "swagger-ui.css")
_LINKS: Final = {
    "docs": "docs",
    "openapi": "openapi.json",
    "files": "fs/",
    "browse": "browse/",
    "cluster": "cluster",
    "metrics": "metrics",
    "health": "healthz",
}


class PageRoutes:
    def __init__(self, activity: Callable[[], messages.ActivityBody]) -> None:
        self._activity = activity
        _assets()  # read now: an upgrade may replace the files under a running process

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.DOCS, _docs),
            web.get(f"{routes.DOCS}/", _to_docs),
            web.get(routes.OPENAPI, _openapi),
            web.get("/", _start),
            web.get(f"{routes.PAGE}/{{name}}", _asset),
            web.get(routes.CLUSTER_ACTIVITY, self.activity),
        ]

    async def activity(self, _: web.Request) -> web.Response:
        return answer_json(self._activity())


def static_handler(request: web.Request) -> Handler | None:
    """Return the handler of a request for the web page or one of its files; None for any other request."""
    if request.method != "GET":
        return None
    if request.path == "/" and wants_html(request):
        return _start
    return _asset if request.path.startswith(f"{routes.PAGE}/") else None


async def _start(request: web.Request) -> web.Response:
    """Serve the web page to browsers, and the version and links as JSON to other clients."""
    if wants_html(request):
        headers = {"Content-Security-Policy": _POLICY, "Vary": "Accept", "Cache-Control": "no-store"}
        return _answer(request, "index.html", headers)
    return answer_json(messages.WelcomeBody("DFS", VERSION, _LINKS), headers={"Vary": "Accept"})


def answer_drop_box(request: web.Request, max_bytes: int) -> web.Response:
    """Serve the form of a drop box, at a URL that ends in the link and a slash."""
    page = _assets()["drop.html"].replace(b"{max_bytes}", b"%d" % max_bytes)
    policy = _POLICY.replace("connect-src *", "connect-src 'self'")
    headers = {"Content-Security-Policy": policy, "X-Content-Type-Options": "nosniff"}
    return compressed(request, web.Response(body=page, content_type="text/html", charset="utf-8", headers=headers))


async def _docs(request: web.Request) -> web.Response:
    policy = _POLICY.replace("style-src 'self'", "style-src 'self' 'unsafe-inline'")  # Swagger UI needs inline styles
    return _answer(request, "docs.html", {"Content-Security-Policy": policy})


async def _to_docs(_: web.Request) -> web.Response:
    """Redirect `/docs/` to `/docs`, since a trailing slash would break the page's relative links."""
    return web.Response(status=308, headers={"Location": f"..{routes.DOCS}"})


async def _openapi(request: web.Request) -> web.Response:
    return compressed(request, web.Response(body=_document(), content_type="application/json"))


async def _asset(request: web.Request) -> web.Response:
    name = request.path.removeprefix(f"{routes.PAGE}/")
    if name not in _assets():
        raise NoSuchAddress("there is no such address", request.path)
    return _answer(request, name, {})


def _answer(request: web.Request, name: str, headers: dict[str, str]) -> web.Response:
    kind = mimetypes.guess_type(name)[0] or "application/octet-stream"
    answer = web.Response(
        body=_assets()[name],
        content_type=kind,
        charset="utf-8" if kind.startswith("text/") else None,
        headers={
            "Cache-Control": "no-cache",
            "X-Content-Type-Options": "nosniff",
            "Referrer-Policy": "no-referrer",
            **headers,
        },
    )
    return compressed(request, answer)


@cache
def _assets() -> dict[str, bytes]:
    """Return the contents of the page's static files by name."""
    found = files("dfslib.namenode.api.page") / "assets"
    own = {asset.name: asset.read_bytes() for asset in found.iterdir() if asset.is_file()}
    return own | {name: (swagger_ui_path / name).read_bytes() for name in _SWAGGER}


@cache
def _document() -> bytes:
    return json.dumps(document()).encode()
