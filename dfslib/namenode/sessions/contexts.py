"""Builds the `Context` of a mount's change: its request id, and the locks and blocks that it depends on."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Final

import msgspec

from dfslib.errors import BlockGone
from dfslib.model import BlockId, InodeId
from dfslib.namenode.operations.context import Context
from dfslib.namenode.sessions.locking.waits import LockWaits
from dfslib.namenode.sessions.session import Session
from dfslib.tree.transactions.engine import ReadTxn

_NOTHING_TO_HOLD: Final = nullcontext()


class Fence(msgspec.Struct, frozen=True):
    """The file whose content a request changes, and the generation of the mount's locks on that file."""

    ino: InodeId
    generation: int


class Contexts:
    def __init__(self, locks: LockWaits) -> None:
        self._locks = locks

    def context(
        self,
        session: Session,
        seq: int,
        *directories: InodeId,
        fence: Fence | None = None,
        repeats: Sequence[str] = (),
        about: InodeId | None = None,
        blocks: Sequence[BlockId] = (),
        is_acknowledged: bool = False,
    ) -> Context:
        """Return the transaction context for a session's request `seq`.

        The transaction checks that the session is alive and still holds its locks and `blocks`, so the change cannot be
        applied after another client has acquired them. `repeats` are the ids under which earlier sessions sent the
        request. Their results count only if they concern the inode of the `fence`, or else `about`.
        """

        def holding(_: ReadTxn) -> AbstractContextManager[None]:
            if fence is not None:
                self._locks.check(session.id, fence.ino, fence.generation)
            if not all(map(session.blocks.__contains__, blocks)):
                raise BlockGone
            return _NOTHING_TO_HOLD

        return Context(
            who=session.who,
            by=session,
            session=session.id,
            learned=session.learned,
            identity=session.request(seq, repeats, fence.ino if fence else about),
            directories=directories,
            holding=holding,
            address=session.address,
            mount=session.name,
            is_acknowledged=is_acknowledged,
        )
