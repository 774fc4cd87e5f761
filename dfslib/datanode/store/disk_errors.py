"""Translation of disk errors to DFS errors."""

from __future__ import annotations

from dfslib.errors import InputOutput, NoSpace
from dfslib.runtime.disk import NO_SPACE


class disk_errors:  # noqa: N801  # named like the context managers of contextlib
    """Converts an OSError raised in the body to NoSpace or InputOutput."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, OSError):
            if error.errno in NO_SPACE:
                raise NoSpace("the datanode's disk is full") from error
            raise InputOutput(f"the datanode's disk failed: {error}") from error
