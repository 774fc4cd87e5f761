"""Compress text responses for clients that accept gzip, such as browsers and `curl --compressed`."""

from __future__ import annotations

from typing import TypeVar

from aiohttp import web
from aiohttp.web_response import ContentCoding

R = TypeVar("R", bound=web.StreamResponse)


def compressed(request: web.Request, response: R) -> R:
    """Enable gzip on an unsent response if the request accepts it. DFS's own clients do not, to save server CPU."""
    response.headers.add("Vary", "Accept-Encoding")
    if "gzip" in request.headers.get("Accept-Encoding", ""):
        response.enable_compression(ContentCoding.gzip)
    return response
