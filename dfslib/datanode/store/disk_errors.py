"""Translation of disk errors to DFS errors."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from dfslib.errors import InputOutput, NoSpace
from dfslib.runtime.disk import NO_SPACE


@contextlib.contextmanager
def disk_errors() -> Iterator[None]:
    """Convert an OSError raised in the body to NoSpace or InputOutput."""
    try:
        yield
    except OSError as error:
        if error.errno in NO_SPACE:
            raise NoSpace("the datanode's disk is full") from error
        raise InputOutput(f"the datanode's disk failed: {error}") from error
