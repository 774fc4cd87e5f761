"""Why a namenode has no such address: one that has others is of an earlier version."""

from __future__ import annotations

import errno

from dfslib.client.transport import HttpRequest, NoAnswer, Transport
from dfslib.errors import DfsError
from dfslib.wire import routes


def explained(transport: Transport, error: OSError, lacking: str) -> OSError:
    """That a version without `lacking` answers, or `error` where none does."""
    try:
        transport.attempt(HttpRequest("GET", routes.CLUSTER))
    except (NoAnswer, DfsError):
        return error
    text = f"the namenode at {transport.url} is of a version without {lacking}: update it first"
    return OSError(errno.EOPNOTSUPP, text)
