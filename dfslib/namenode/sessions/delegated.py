"""Requests of mounts that complete themselves what programs do in directories of their own."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, DfsError, InvalidArgument
from dfslib.model import FileType, InodeId
from dfslib.namenode.access.clients import require_writing
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.lookup import is_in_tree
from dfslib.namenode.operations.mount_requests import followed
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.asking import Asking
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.wire import session as wire

_NAMES_MAX: Final = 1024
"""Of a larger directory they are not told: that would take too long."""
_TARGETS_BYTES: Final = wire.FRAME_MAX // 2
"""Nor of one whose symbolic links have more: with the names and attributes they would not fit into a frame."""


def _names_of(txn: ReadTxn, ino: InodeId, *, with_names: bool) -> wire.Delegation:
    """A directory as it is given to a mount; without attributes where it is not."""
    attr = records.get_directory(txn, ino)
    if txn.get(keys.export(ino)) is not None or not is_in_tree(txn, ino):  # what is reaped is not recalled
        return wire.Delegation(None)
    if not with_names:
        return wire.Delegation(attr)
    found = list(islice(records.scan_entries(txn, ino), _NAMES_MAX + 1))
    if len(found) > _NAMES_MAX or sum(len(entry.attr.target) for entry in found) > _TARGETS_BYTES:
        return wire.Delegation(attr, whole=False)
    return wire.Delegation(attr, found)


def _grant(session_id: str, request: wire.Delegate, txn: Txn) -> wire.Delegation:
    ino = request.ino
    given = _names_of(txn, ino, with_names=not request.resume)
    if given.attr is not None:
        txn.put(keys.lease(ino), session_id.encode())
    return given


class Delegated:
    def __init__(
        self, engine: MetadataEngine, service: Service, sessions: Sessions, asking: Asking, deferral: Deferral
    ) -> None:
        self._deferral = deferral
        self._engine = engine
        self._service = service
        self._sessions = sessions
        self._asking = asking

    async def delegate(self, session: Session, seq: int, request: wire.Delegate) -> wire.Delegation:
        """Its names are read as by a change: so what others have begun there is seen, or waits."""
        _require_all(session)
        delegations = self._sessions.delegations
        if request.resume:
            is_free = delegations.resume(session, request.ino)
        else:
            is_free = session.may_rely and await delegations.give(session, request.ino)
        if not is_free:
            return wire.Delegation(None)
        given = wire.Delegation(None)
        try:
            given = await self._engine.transact(partial(_grant, session.id, request), session)
        finally:
            if given.attr is None:  # a mount that fails to resume a lease relies on it until it has the answer
                (delegations.downgrade if request.resume else delegations.gave_back)(session, [request.ino])
        self._is_told(session, request.ino)
        if self._service.audit is not None:
            self._service.audit.observe_listing(request.ino, given.entries)
        return replace(given, has_room=self._deferral.has_room)

    def _is_told(self, session: Session, directory: InodeId) -> None:
        """It may have cached what is there, and what is not, also when it has given the directory back."""
        session.lists(directory)
        session.pages.add(directory)
        session.inodes.add(directory)

    async def reserve(self, session: Session, seq: int, request: wire.Reserve) -> wire.Numbers:
        _require_all(session)
        first, end = await self._engine.transact(lambda txn: records.reserve_inodes(txn, request.count), session)
        session.reserved.append(range(first, end))
        return wire.Numbers(first, end)

    async def follow(self, session: Session, seq: int, request: wire.Follow) -> wire.Followed:
        """Files that it has made it may have open, as after `Create`; directories are its own."""
        _require_all(session)
        session.lost = request.lost
        if not request.steps:
            return wire.Followed(self._deferral.has_room)
        session.untold = len(request.steps) + request.untold
        size = _size_of_bytes(request.steps)
        operation = followed(request.steps, self._deferral.new_id, partial(self._sessions.delegations.has, session))
        made = self._claim(session, request.steps)
        operation = replace(operation, inherited=made, holder=session.id)
        opened = [step.ino for step in request.steps if step.opens > 0]
        for step in request.steps:
            if step.opens > 0 and isinstance(step.operation, wire.Create | wire.Open):
                self._sessions.opened(session, step.ino)
                self._sessions.sharing.record(session, step.ino, step.operation.open_mode)
        try:
            context = self._asking.context(session, seq, repeats=request.repeats)
            with self._deferral.owe(size), self._sessions.delegations.following(session):
                await self._service.run(operation, context)
        except DfsError:
            self._sessions.delegations.gave_back(session, made)
            for ino in opened:
                self._sessions.closed(session, ino, 1)
            raise
        session.untold = request.untold
        session.files.update(step.ino for step in request.steps if isinstance(step.operation, wire.Create | wire.Open))
        for step in request.steps:
            if step.opens < 0:
                self._sessions.closed(session, step.ino, -step.opens)
        self._sessions.delegations.gave_back(session, list(_removed(request.steps)))
        return wire.Followed(self._deferral.has_room)

    def _claim(self, session: Session, steps: Sequence[wire.Step]) -> list[InodeId]:
        """Directories that it makes in its own ones are its own before anybody else can see them."""
        delegations = self._sessions.delegations
        made: list[InodeId] = []
        for step in steps:
            operation = step.operation
            if (
                isinstance(operation, wire.Create) and operation.kind is FileType.DIRECTORY
                and delegations.has(session, operation.parent) and session.has_reserved(step.ino)
            ):  # fmt: skip
                delegations.made(session, step.ino)
                self._is_told(session, step.ino)
                made.append(step.ino)
        return made


def _removed(steps: Sequence[wire.Step]) -> Iterator[InodeId]:
    """What may have been a directory, and is no more."""
    for step in steps:
        operation = step.operation
        if isinstance(operation, wire.Rmdir):
            yield step.ino
        elif (
            isinstance(operation, wire.Rename)
            and not operation.exchange
            and step.replaced not in (wire.NOTHING, step.ino)
        ):
            yield step.replaced


def _size_of_bytes(steps: Sequence[wire.Step]) -> int:
    """Raises InvalidArgument for a write that would have to go to datanodes."""
    sizes = [step.operation.size for step in steps if isinstance(step.operation, wire.Write)]
    if any(not 0 < size <= wire.STEP_BYTES_MAX for size in sizes):
        raise InvalidArgument(f"a step writes 1 to {wire.STEP_BYTES_MAX} bytes")
    return sum(sizes)


def _require_all(session: Session) -> None:
    """Raises AccessDenied for who is not for all of the tree: what he does is checked one by one."""
    require_writing(session.who)
    if session.who.is_bound or session.who.user is not None:
        raise AccessDenied("a token for a directory or a user makes no directory the mount's own")
