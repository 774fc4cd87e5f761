"""The audit: who was refused something, and who ran the cluster, as lines of `dfs.audit`."""

from __future__ import annotations

import logging
import re
from typing import Final

from aiohttp import web

from dfslib.runtime.logs import event
from dfslib.runtime.redaction import redacted
from dfslib.wire import routes

audit: Final = logging.getLogger("dfs.audit")

NOBODY_KNOWN: Final = "anybody"
_PATH_MAX: Final = 300
_ID_MAX: Final = 64
_PASS: Final = re.compile(rf"(?<=[?&]{routes.PASS}=)[^&]*")
"""It may open something else."""


def tell(what: str, request: web.Request, who: str = NOBODY_KNOWN, **more: object) -> None:
    """Who did what, and from where. `who`: as far as he has shown it."""
    path = redacted(_PASS.sub("...", request.raw_path))  # before it is truncated
    told = event(
        what,
        who=who,
        method=request.method,
        path=path[:_PATH_MAX],
        address=request.remote,
        request=redacted(request.headers.get(routes.HEADER_REQUEST_ID, ""))[:_ID_MAX],
        **more,
    )
    audit.info(told)
