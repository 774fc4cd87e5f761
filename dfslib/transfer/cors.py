"""CORS: which other origins may use a server (https://fetch.spec.whatwg.org/#http-cors-protocol)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from aiohttp import web

from dfslib.wire import routes

_METHODS: Final = "GET, HEAD, PUT, POST, DELETE"
_MAX_AGE_S: Final = 600
"""How long a browser may cache a preflight response."""
_SIGNED: Final = (f"{routes.FILES}/", f"{routes.TREES}/", f"{routes.EXPORTS}/")
_EXPOSED_HEADERS: Final = ", ".join(
    (
        "Accept-Ranges", "Content-Disposition", "Content-Range", "ETag", "Location", "Retry-After",
        *(value for name, value in vars(routes).items() if name.startswith("HEADER_")),
    )
)  # fmt: skip


def _is_signed_read(request: web.Request) -> bool:
    """Return whether the request reads a signed URL, or is the preflight for such a read.

    A datanode does not know the web page's origin, and does not need to. These routes serve nothing without a valid
    signature, and another site's page cannot get one, because it may not follow the namenode's redirect.
    """
    method = request.method
    if method == "OPTIONS":
        method = request.headers.get("Access-Control-Request-Method", "")
    is_read = method in ("GET", "HEAD") and request.path.startswith(_SIGNED)
    return (is_read or (method, request.path) == ("POST", routes.BATCH)) and routes.PASS in request.query


class Origins:
    """A server's CORS policy. `given` lists allowed origins, such as `https://app.example.org`, or `*` for all.

    `allows_signed_reads` lets any origin read a signed URL; datanodes and exporters set it. `methods` and
    `exposed_headers` are those of the HTTP API by default.
    """

    def __init__(
        self,
        given: Collection[str],
        *,
        allows_signed_reads: bool = False,
        methods: str = _METHODS,
        exposed_headers: str = _EXPOSED_HEADERS,
    ) -> None:
        self._given = given
        self._methods = methods
        self._exposed_headers = exposed_headers
        self._honours_passes = allows_signed_reads

    def allow(self, request: web.Request) -> bool:
        """Return whether the request's origin may read responses and make changes."""
        origin = request.headers.get("Origin", "")
        if not origin:
            return False
        return (
            "*" in self._given or origin.lower() in self._given or (self._honours_passes and _is_signed_read(request))
        )

    async def add_headers(self, request: web.Request, response: web.StreamResponse) -> None:
        """Add CORS headers for an allowed origin. This is an `on_response_prepare` handler."""
        if self.allow(request):
            response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
            response.headers["Access-Control-Expose-Headers"] = self._exposed_headers
            response.headers.add("Vary", "Origin")

    def preflight(self, request: web.Request) -> web.Response | None:
        """Return the response to a CORS preflight request, or None for any other request."""
        if request.method != "OPTIONS" or "Access-Control-Request-Method" not in request.headers:
            return None
        asked = request.headers.get("Access-Control-Request-Headers", "")
        permission = {"Access-Control-Allow-Methods": self._methods, "Access-Control-Max-Age": str(_MAX_AGE_S)}
        return web.Response(status=204, headers=permission | ({"Access-Control-Allow-Headers": asked} if asked else {}))
