"""Who asks, as far as he has shown it."""

from __future__ import annotations

from typing import Final

import msgspec

from dfslib.model import Rights, User
from dfslib.wire.routes import KEY_CLIENT


class Principal(msgspec.Struct, frozen=True):
    """`token`: its id; empty where none was shown. `path`: the names of the directory to which he is bound; none for
    all of the tree. `user`: None for root. `is_trusted`: he has the cluster's root key, or is part of the cluster, and
    needs no token."""

    token: str = ""
    rights: Rights = Rights.ADMIN
    path: tuple[bytes, ...] = ()
    user: User | None = None
    is_trusted: bool = False

    @property
    def is_bound(self) -> bool:
        """Whether there may be files that are none of his business."""
        return bool(self.path) or self.user is not None

    @property
    def label(self) -> str:
        """The name under which its traffic is counted; empty for an anonymous client."""
        return KEY_CLIENT if self.is_trusted else self.token

    @property
    def within(self) -> bytes:
        """`path` as one text; empty for all of the tree."""
        return b"".join(b"/" + name for name in self.path)

    @property
    def bounds(self) -> bytes:
        """All that bounds him, for datanodes that ask on his behalf (`on_behalf`); empty where nothing does."""
        return self.within if self.user is None else self.within + b"\0" + self.numbers

    @property
    def numbers(self) -> bytes:
        """As whom he acts: user and groups, with commas between them; empty for root."""
        user = self.user
        return b"" if user is None else b",".join(b"%d" % one for one in (user.uid, *user.all_groups))

    @property
    def may_write(self) -> bool:
        return self.rights is not Rights.READ


ANYBODY: Final = Principal()
"""He may do everything as long as no token was made, and nothing from then on."""
THE_CLUSTER: Final = Principal(is_trusted=True)


def on_behalf(bounds: bytes) -> Principal:
    """Who has these `bounds`, and reads. Of the cluster's own making."""
    path, _, numbers = bounds.partition(b"\0")
    user = None
    if numbers:
        uid, gid, *groups = map(int, numbers.split(b","))
        user = User(uid, gid, tuple(groups))
    names = tuple(path.split(b"/")[1:])
    return Principal(rights=Rights.READ, path=names, user=user, is_trusted=True)
