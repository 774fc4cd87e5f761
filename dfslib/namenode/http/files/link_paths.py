"""Keeps the path of a share link, and its maker's user, out of the datanode URLs that its recipients get.

Such a URL has the link's id and a path relative to what is shared. The datanode passes both on unchanged, and the
namenode adds the rest, as long as the link works.
"""

from __future__ import annotations

from typing import Final

from dfslib.namenode.namespace.lookup import TreePath
from dfslib.namenode.namespace.shares import ShareRecord
from dfslib.namenode.operations.targets import RequestPath

_PREFIX: Final = b"link:"
"""Paths and `Principal.bounds` start with a slash or a NUL, so they cannot be mistaken for this."""


def alias_of(share: ShareRecord) -> bytes:
    """Return what stands for the link's path and user in a URL."""
    return _PREFIX + share.id.encode()


def link_in(alias: bytes) -> str | None:
    """Return the id of the link for which `alias` stands, or None if it is no alias."""
    return alias.removeprefix(_PREFIX).decode("ascii", "replace")[:64] if alias.startswith(_PREFIX) else None


def relative_to(share: ShareRecord, target: RequestPath) -> bytes:
    """Return a path with the shared file or directory as its root. It is empty for that root."""
    return b"".join(b"/" + name for name in target.path.names[len(share.path) :])


def in_tree(root: tuple[bytes, ...], target: RequestPath) -> RequestPath:
    """Undo `relative_to`. Errors still show the relative path."""
    return RequestPath(TreePath((*root, *target.path.names), target.path.must_be_dir), target.text)
