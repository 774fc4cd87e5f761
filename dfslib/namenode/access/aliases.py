"""Names the reader in the signed datanode URLs that it gets, so that they end with its token or share link.

Such a URL has an alias: the id of the token or link. The datanode passes it on unchanged, and the namenode looks up the
scope and user. A link's paths are relative to what is shared, so that its recipients learn nothing of the rest.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from dfslib.namenode.operations.principal import THE_CLUSTER, Principal
from dfslib.tree.lookup import TreePath
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.shares import ShareRecord

_LINK: Final = "link:"
_TOKEN: Final = "token:"
_ID_MAX: Final = 64


def alias_of(who: Principal) -> bytes:
    """Return what stands for a reader in a URL. It has no slash, and is empty for a holder of the root key."""
    return b"" if who.is_trusted else (_LINK + who.link if who.link else _TOKEN + who.token).encode()


def with_rights(who: Principal) -> bytes:
    """Return an alias that also ends when its user's rights change. An exporter knows only the ids in its URL."""
    if not who.account:
        return alias_of(who)
    rights = b"\0".join([who.numbers, *who.scope.paths])
    return b"%b.%b" % (alias_of(who), blake2b(rights, digest_size=8).hexdigest().encode())


def named_by(alias: bytes) -> Principal:
    """Undo `alias_of` or `with_rights`. The result has only the id, which `Clients.reader` completes."""
    text = alias.decode("ascii", "replace")[:_ID_MAX].partition(".")[0]
    if text.startswith(_LINK):
        return Principal(link=text.removeprefix(_LINK))
    return Principal(text.removeprefix(_TOKEN)) if text else THE_CLUSTER


def relative_to(share: ShareRecord, target: RequestPath) -> bytes:
    """Return a path with the shared file or directory as its root. It is empty for that root."""
    return b"".join(b"/" + name for name in target.path.names[len(share.path) :])


def in_tree(root: tuple[bytes, ...], target: RequestPath) -> RequestPath:
    """Undo `relative_to`. Errors still show the relative path."""
    return RequestPath(TreePath((*root, *target.path.names), target.path.must_be_dir), target.text)
