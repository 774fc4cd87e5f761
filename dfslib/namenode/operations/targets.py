"""Paths as clients over HTTP send them, and errors that name them."""

from __future__ import annotations

from typing import NamedTuple

from dfslib.errors import DfsError
from dfslib.namenode.namespace.lookup import TreePath
from dfslib.wire.paths import display, split_path


class AskedPath(NamedTuple):
    """A path of the tree: parsed, and as a person reads it in an error."""

    path: TreePath
    text: str

    @property
    def raw(self) -> bytes:
        return b"/" + b"/".join(self.path.names)


def parse_target(encoded: str) -> AskedPath:
    """Raises InvalidArgument, NameTooLong."""
    text = "/" + display(encoded).lstrip("/")
    with naming(text):
        names, must_be_dir = split_path(encoded)
        return AskedPath(TreePath(names, must_be_dir), text)


class naming:  # noqa: N801 - as contextlib.suppress
    """Errors raised inside that name no path get this one. A generator would cost each request four times as much."""

    __slots__ = ("_path",)

    def __init__(self, path: str) -> None:
        self._path = path

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, DfsError) and not error.path:
            error.path = self._path
