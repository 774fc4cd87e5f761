"""On whose behalf an operation runs, and what has to hold for it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext

import msgspec

from dfslib.model import InodeId
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.operations.asked import Identity
from dfslib.namenode.operations.learned import Learned
from dfslib.namenode.operations.principal import ANYBODY, Principal


def _anyhow(_: ReadTxn) -> AbstractContextManager[None]:
    return nullcontext()


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """`who`: what he may do is for the gate to say. `by`: for who watches commits. `session`: its id, where a mount
    asks: Stale once it has ended. `learned`: what that may name by numbers; None: nothing, where `who` is bound to a
    directory. `identity`: by which a repetition is known. `holding`: entered in the transaction
    around the operation, but not around a repetition; what it raises undoes the operation. `directories`: their
    attributes after the change are returned. `address`, `mount`: the client's, for the audit log."""

    who: Principal = ANYBODY
    by: object = None
    session: str = ""
    learned: Learned | None = None
    identity: Identity | None = None
    holding: Callable[[ReadTxn], AbstractContextManager[None]] = _anyhow
    directories: Sequence[InodeId] = ()
    address: str = ""
    mount: str = ""
