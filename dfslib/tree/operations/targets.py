"""Parses the paths that HTTP clients send, and adds them to errors."""

from __future__ import annotations

import msgspec

from dfslib.errors import DfsError
from dfslib.tree.lookup import TreePath
from dfslib.wire.paths import display, split_path


class RequestPath(msgspec.Struct, frozen=True):
    """A requested path, both parsed and as text for error messages. With a `bucket`, it starts at that directory."""

    path: TreePath
    text: str
    bucket: str | None = None

    @property
    def raw(self) -> bytes:
        return b"/" + b"/".join(self.path.names)


def parse_target(encoded: str) -> RequestPath:
    """Parse a percent-encoded path. Raises InvalidArgument, NameTooLong."""
    text = "/" + display(encoded).lstrip("/")
    try:
        return RequestPath(TreePath(*split_path(encoded)), text)
    except DfsError as error:
        error.path = error.path or text
        raise


class naming:  # noqa: N801 - as contextlib.suppress
    """A context manager that sets `path` on any DfsError without one. A generator would cost four times as much."""

    __slots__ = ("_path",)

    def __init__(self, path: str) -> None:
        self._path = path

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, DfsError) and not error.path:
            error.path = self._path
