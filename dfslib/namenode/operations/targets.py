"""Paths as clients over HTTP send them, and errors that name them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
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


@contextmanager
def naming(path: str) -> Iterator[None]:
    """Errors raised inside that name no path get this one."""
    try:
        yield
    except DfsError as error:
        if not error.path:
            error.path = path
        raise
