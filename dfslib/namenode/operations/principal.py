"""The authenticated identity and rights of a client."""

from __future__ import annotations

from typing import Final

import msgspec

from dfslib.model import NodeId, Rights, User
from dfslib.namenode.operations.scope import WHOLE, Scope
from dfslib.wire.routes import KEY_CLIENT


class Principal(msgspec.Struct, frozen=True):
    """An authenticated client.

    `token` is its token's id, or empty without one. `scope` holds the directories that it may use. `user` is None for
    root. If `is_trusted`, the client has the root key or is a server of the cluster, and needs no token. `gateway` is
    the node id of a gateway, which may use files only for its clients. `link` is the id of the share link that the
    client has used; the other fields then derive from the link's maker.

    `account` is the id of the user that its credential belongs to, or 0. The other fields are then that user's rights
    at the time of the request (access/principals.py).
    """

    token: str = ""
    rights: Rights = Rights.ADMIN
    scope: Scope = WHOLE
    user: User | None = None
    is_trusted: bool = False
    gateway: NodeId = NodeId("")
    link: str = ""
    account: int = 0
    account_name: str = ""

    @property
    def is_bound(self) -> bool:
        """Whether a path scope or a user identity restricts the files that the client may access."""
        return self.scope.is_limited or self.user is not None

    @property
    def is_member(self) -> bool:
        """Whether the client is a user who is not an admin."""
        return bool(self.account) and self.user is not None

    @property
    def label(self) -> str:
        """The name under which its traffic is counted; empty for an anonymous client."""
        return KEY_CLIENT if self.is_trusted else self.token

    @property
    def bounds(self) -> bytes:
        """A value that clients share if one may take over the other's open files; empty if unrestricted.

        That is the scope and uid or, because a user's rights change, the user's id.
        """
        if self.account:
            return b"account %d" % self.account
        within = b"".join(self.scope.paths)
        return within if self.user is None else within + b"\0" + self.numbers

    def sees_the_same_as(self, other: Principal) -> bool:
        return self.scope == other.scope and self.user == other.user

    def covers(self, earlier: Principal) -> bool:
        """Return whether this user still has all directories and groups that it had as `earlier`."""
        now, then = self.user, earlier.user
        if now is not None and (then is None or now.uid != then.uid or set(then.all_groups) - set(now.all_groups)):
            return False
        if now is not None and then is not None and not now.closed <= then.closed:
            return False
        return self.scope.covers(earlier.scope)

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
