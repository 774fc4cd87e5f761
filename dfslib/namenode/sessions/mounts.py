"""Who has the tree mounted, and what each mount has to itself, for operators."""

from __future__ import annotations

from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.wire.mounts import MountBody, MountsBody


def in_order(sessions: Sessions) -> list[Session]:
    """Those that have lost something come first, then those that are connected."""
    return sorted(sessions.all(), key=lambda one: (not one.lost, one.connection is None, one.name))


def mounts_of(sessions: Sessions, limit: int | None) -> MountsBody:
    """`in_order`; no more than `limit`, if there is one. Raises as `Sessions.load`."""
    sessions.load()  # those of before a restart of the namenode count, too
    found = in_order(sessions)
    directories = sessions.delegations.counts()

    def body(session: Session) -> MountBody:
        return MountBody(
            name=session.name,
            connected=session.connection is not None,
            version=session.version,
            locks=sessions.locks.count(session.id),
            directories=directories[session.id],
            recalls=session.recalls,
            fences=session.fences,
            untold=session.untold,
            lost=session.lost,
        )

    return MountsBody(len(found), [body(one) for one in found[:limit]])
