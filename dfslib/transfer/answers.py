"""Build JSON responses."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from aiohttp import web

from dfslib.wire.messages import encode


def answer_json(body: msgspec.Struct, status: int = 200, headers: Mapping[str, str] | None = None) -> web.Response:
    return web.Response(status=status, body=encode(body), content_type="application/json", headers=headers)
