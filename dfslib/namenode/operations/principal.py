"""The authenticated identity and rights of a client."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from dfslib.errors import AccessDenied
from dfslib.model import NodeId, Rights, User
from dfslib.wire.routes import KEY_CLIENT


class Principal(msgspec.Struct, frozen=True):
    """An authenticated client.

    `token` is its token's id, or empty without one. `path` holds the components of the directory it is scoped to, and
    is empty for the whole tree. `user` is None for root. If `is_trusted`, the client has the root key or is a server of
    the cluster, and needs no token. `gateway` is the node id of a gateway, which may use files only for its clients.
    `link` is the id of the share link that the client has used; the other fields then derive from the link's maker.
    """

    token: str = ""
    rights: Rights = Rights.ADMIN
    path: tuple[bytes, ...] = ()
    user: User | None = None
    is_trusted: bool = False
    gateway: NodeId = NodeId("")
    link: str = ""

    @property
    def is_bound(self) -> bool:
        """Whether a path scope or a user identity restricts the files that the client may access."""
        return bool(self.path) or self.user is not None

    @property
    def label(self) -> str:
        """The name under which its traffic is counted; empty for an anonymous client."""
        return KEY_CLIENT if self.is_trusted else self.token

    @property
    def within(self) -> bytes:
        """The scope as an absolute path; empty for the whole tree."""
        return b"".join(b"/" + name for name in self.path)

    @property
    def bounds(self) -> bytes:
        """The scope and user in one value; empty if unrestricted."""
        return self.within if self.user is None else self.within + b"\0" + self.numbers

    @property
    def numbers(self) -> bytes:
        """The client's uid and group ids, separated by commas; empty for root."""
        user = self.user
        return b"" if user is None else b",".join(b"%d" % one for one in (user.uid, *user.all_groups))

    @property
    def may_write(self) -> bool:
        return self.rights is not Rights.READ


ANYBODY: Final = Principal()
"""An anonymous client. It may do everything until the first token is created, and nothing after that."""
THE_CLUSTER: Final = Principal(is_trusted=True)


def require_removable(path: Sequence[bytes], scope: Sequence[bytes]) -> None:
    """Raise AccessDenied if a literal path is the root, a token's directory `scope`, or one of its ancestors."""
    if tuple(scope[: len(path)]) == tuple(path):
        raise AccessDenied("the root, or the directory that the token is limited to, cannot be removed")
