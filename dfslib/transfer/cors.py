"""Which pages of other origins may use a server, and how browsers are told (https://fetch.spec.whatwg.org/#http-cors-protocol)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from aiohttp import web

from dfslib.wire import routes

_METHODS: Final = "GET, HEAD, PUT, POST, DELETE"
_KEPT_S: Final = 600
"""For how long a browser may remember a permission."""
_SIGNED: Final = (f"{routes.FILES}/", f"{routes.TREES}/", f"{routes.EXPORTS}/")
_SHOWN: Final = ", ".join(
    (
        "Accept-Ranges", "Content-Disposition", "Content-Range", "ETag", "Location", "Retry-After",
        *(value for name, value in vars(routes).items() if name.startswith("HEADER_")),
    )
)  # fmt: skip


def _is_signed_read(request: web.Request) -> bool:
    """Whether the request reads, or asks whether it may read, a URL that the namenode has redirected to.

    A datanode cannot know under which names and proxies the web page runs, and need not: these routes serve nothing
    without a valid signature, and a page of another site gets none, because it may not follow the namenode's redirect.
    """
    method = request.method
    if method == "OPTIONS":
        method = request.headers.get("Access-Control-Request-Method", "")
    is_read = method in ("GET", "HEAD") and request.path.startswith(_SIGNED)
    return (is_read or (method, request.path) == ("POST", routes.BATCH)) and routes.PASS in request.query


class Origins:
    """`given`: origins such as `https://app.example.org`, or `*` for all. `honours_passes`: for datanodes and
    exporters, which let any page read a signed URL."""

    def __init__(self, given: Collection[str], *, honours_passes: bool = False) -> None:
        self._given = given
        self._honours_passes = honours_passes

    def allow(self, request: web.Request) -> bool:
        """Whether the page behind a request may see what is answered, and change something."""
        origin = request.headers.get("Origin", "")
        if not origin:
            return False
        return (
            "*" in self._given or origin.lower() in self._given or (self._honours_passes and _is_signed_read(request))
        )

    async def tell(self, request: web.Request, response: web.StreamResponse) -> None:
        """For `on_response_prepare`."""
        if self.allow(request):
            response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
            response.headers["Access-Control-Expose-Headers"] = _SHOWN
            response.headers.add("Vary", "Origin")

    def permit(self, request: web.Request) -> web.Response | None:
        """The answer to a browser that asks whether it may send a request; None where it asks no such thing."""
        if request.method != "OPTIONS" or "Access-Control-Request-Method" not in request.headers:
            return None
        asked = request.headers.get("Access-Control-Request-Headers", "")
        permission = {"Access-Control-Allow-Methods": _METHODS, "Access-Control-Max-Age": str(_KEPT_S)}
        return web.Response(status=204, headers=permission | ({"Access-Control-Allow-Headers": asked} if asked else {}))
