"""Writes refused and administrative HTTP requests to the `dfs.audit` log."""

from __future__ import annotations

import logging
import re
from typing import Final

from aiohttp import web

from dfslib.runtime.logs import event
from dfslib.runtime.redaction import redacted
from dfslib.wire import routes

audit: Final = logging.getLogger("dfs.audit")

ANONYMOUS: Final = "anybody"
_PATH_MAX: Final = 300
_ID_MAX: Final = 64
_PASS: Final = re.compile(rf"(?<=[?&]{routes.PASS}=)[^&]*")
"""Matches the access token in a URL. It is never logged, because it may grant other requests too."""


def log_request(what: str, request: web.Request, who: str = ANONYMOUS, **more: object) -> None:
    """Log an audit event with the request's method, path, address and id. `who` is the authenticated client."""
    path = redacted(_PASS.sub("...", request.raw_path))  # before it is truncated
    line = event(
        what,
        who=who,
        method=request.method,
        path=path[:_PATH_MAX],
        address=request.remote,
        request=redacted(request.headers.get(routes.HEADER_REQUEST_ID, ""))[:_ID_MAX],
        **more,
    )
    audit.info(line)
