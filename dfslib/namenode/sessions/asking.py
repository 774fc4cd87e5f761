"""On whose behalf a mount's request changes something: what tells it from others, and the locks it relies on."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import NamedTuple

from dfslib.errors import BlockGone
from dfslib.model import BlockId, InodeId
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.fingerprints import Identity
from dfslib.namenode.sessions.session import Session


class Fence(NamedTuple):
    """The file whose content a request changes, and the generation of the locks under which the mount does so."""

    ino: InodeId
    generation: int


class Asking:
    def __init__(self, check_locks: Callable[[str, InodeId, int], None]) -> None:
        """`check_locks` raises LockLost where a session must not change an inode under locks of a generation any
        more."""
        self._check_locks = check_locks

    def context(
        self,
        session: Session,
        seq: int,
        *directories: InodeId,
        fence: Fence | None = None,
        repeats: Sequence[str] = (),
        blocks: Sequence[BlockId] = (),
    ) -> Context:
        """For request `seq`, which repeats others of lost sessions. Whether the session lives, and has its locks and
        these blocks, is found out in the transaction, so that nothing is done for it behind what others did with
        them."""
        identity = Identity(request_id(session, seq), [one.encode() for one in repeats], fence.ino if fence else None)

        def holding(_: ReadTxn) -> AbstractContextManager[None]:
            if fence is not None:
                self._check_locks(session.id, *fence)
            if any(block not in session.blocks for block in blocks):
                raise BlockGone
            return nullcontext()

        return Context(
            who=session.who,
            by=session,
            session=session.id,
            learned=session.learned,
            identity=identity,
            directories=directories,
            holding=holding,
            address=session.address,
            mount=session.name,
        )


def request_id(session: Session, seq: int) -> bytes:
    """By which the outcome of a mount's request is remembered."""
    return f"{session.id}:{seq}".encode()
