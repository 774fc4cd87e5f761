"""Handles the requests of metadata write-back: lease a directory, reserve inode numbers, and apply a flush."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, DfsError, InvalidArgument
from dfslib.model import FileType, InodeId, is_in_snapshot
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.access.clients import require_writing
from dfslib.namenode.access.inodes import may_flush
from dfslib.namenode.access.reclaim_tokens import ReclaimTokens
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.contexts import Contexts
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.namenode.sessions.writing import Writing
from dfslib.tree import keys, object_index, records
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.operations.mount_requests import commits_in, followed
from dfslib.tree.operations.operation import Query
from dfslib.tree.operations.places import ByNumber
from dfslib.tree.projects import is_changing
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.tree.volumes import has_volume_below
from dfslib.wire import session as wire
from dfslib.wire.open_modes import OpenMode

_NAMES_MAX: Final = 1024
"""A larger directory is leased without its entries, because reading them would take too long."""
_TARGETS_BYTES: Final = wire.FRAME_MAX // 2
"""Nor are the entries sent if their symbolic links total more than this, because they would not fit in a frame."""
_NUMBERS_PER_S: Final = 100_000
"""The rate at which a scoped token may reserve inode numbers. That is faster than its mounts can create files, and too
slow to use up the cluster's numbers."""


class _IsAboveVolume(Query[bool], frozen=True):
    """Such a directory is not leased: if its holder died, the volume could not be mounted until the session ended."""

    directory: ByNumber

    def read(self, txn: ReadTxn) -> bool:
        return has_volume_below(txn, records.get_directory(txn, self.directory.ino))


def _describe(txn: ReadTxn, ino: InodeId, *, with_names: bool) -> wire.Grant:
    """Return the attributes and, if `with_names`, the entries to send with an exclusive lease.

    The result has no attributes if the directory cannot be leased.
    """
    attr = records.get_directory(txn, ino)
    if txn.get(keys.export(ino)) is not None or is_in_snapshot(ino):
        return wire.Grant(None)
    if not is_in_tree(txn, ino):  # reaping a detached tree recalls nothing
        return wire.Grant(None)
    if is_changing(txn, attr):  # the mount could not tell where the project's border is
        return wire.Grant(None)
    if object_index.enclosing(txn, ino):  # each change there is a version, in the order of its commit
        return wire.Grant(None)
    if not with_names:
        return wire.Grant(attr)
    found = list(islice(records.scan_entries(txn, ino), _NAMES_MAX + 1))
    if len(found) > _NAMES_MAX or sum(len(entry.attr.target) for entry in found) > _TARGETS_BYTES:
        return wire.Grant(attr, whole=False)
    return wire.Grant(attr, found)


def _grant(session: Session, request: wire.Acquire, txn: Txn) -> wire.Grant:
    ino = request.ino
    if session.who.scope.is_limited and not Bounds(txn, session.who.scope).has(ino):  # it was moved during the request
        return wire.Grant(None)
    grant = _describe(txn, ino, with_names=not request.resume)
    if grant.attr is not None:
        txn.put(keys.lease(ino), session.id.encode())
    return grant


class WritebackRequests:
    def __init__(
        self, engine: MetadataEngine, service: Service, sessions: Sessions, contexts: Contexts, deferral: Deferral,
        writing: Writing, reclaim_tokens: ReclaimTokens,
    ) -> None:  # fmt: skip
        self._reclaim_tokens = reclaim_tokens
        self._reserved_until_s: dict[str, float] = {}
        """For each scoped token, when it may reserve inode numbers again."""
        self._writing = writing
        self._deferral = deferral
        self._engine = engine
        self._service = service
        self._sessions = sessions
        self._contexts = contexts

    async def acquire(self, session: Session, seq: int, request: wire.Acquire) -> wire.Grant:
        """Grant the session an exclusive lease on a directory if possible.

        Its entries are read in a transaction, so a concurrent change is either included or waits for a recall.
        """
        _require_write_back(session)
        leases, holder, directory = self._sessions.leases, session.leases, request.ino
        if self._service.look(_IsAboveVolume(ByNumber(directory)), session.looking):  # checks the token and its scope
            return wire.Grant(None)
        if not (leases.table.resume(holder, directory) if request.resume else await leases.acquire(holder, directory)):
            return wire.Grant(None)
        grant = wire.Grant(None)
        try:
            grant = await self._engine.transact(partial(_grant, session, request), session)
        finally:
            if grant.attr is None:  # a mount that fails to resume a lease relies on it until it has the answer
                leases.release(holder, [directory], wire.Level.IDLE if request.resume else wire.Level.READ)
        _grant_listing(session, directory)
        return replace(grant, has_room=self._deferral.allows_write_back)

    async def reserve(self, session: Session, seq: int, request: wire.Reserve) -> wire.Numbers:
        _require_write_back(session)
        if session.who.scope.is_limited:
            now_s = asyncio.get_running_loop().time()
            due_s = max(now_s, self._reserved_until_s.get(session.who.token, now_s))
            self._reserved_until_s[session.who.token] = due_s + request.count / _NUMBERS_PER_S
            await asyncio.sleep(due_s - now_s)
        first, end = await self._engine.transact(lambda txn: records.reserve_inodes(txn, request.count), session)
        session.reserved.append(range(first, end))
        return self._reclaim_tokens.reservation(first, end)

    async def follow(self, session: Session, seq: int, request: wire.Follow) -> wire.Followed:
        """Apply a batch of operations that a mount has performed locally in its leased directories.

        New directories are leased to that mount, and new files that it has open are recorded as open.
        """
        _require_write_back(session)
        session.lost = request.lost
        if not request.steps:
            return wire.Followed(self._deferral.allows_write_back)
        session.unflushed = len(request.steps) + request.untold
        size = _written_bytes(request.steps)
        operation = followed(request.steps, self._deferral.new_id, partial(self._owns, session))
        steps = self._steps_in_scope(session, request) if session.who.scope.is_limited else request.steps
        made = self._claim(session, steps)
        operation = replace(operation, inherited=made, holder=session.id, is_reserved=session.has_reserved)
        opens, closes = _opens_and_closes(steps)
        for ino, mode in opens:
            self._sessions.opened(session, ino)
            self._sessions.sharing.record(session, ino, mode)
        try:
            blocks = [ref.block for ref in operation.blocks]
            context = self._contexts.context(session, seq, repeats=request.repeats, blocks=blocks, is_acknowledged=True)
            with self._deferral.admit_acknowledged(size), self._sessions.leases.flushing(session.leases):
                if commits := commits_in(request.steps):
                    await self._writing.run_commits(session, operation, context, commits)
                else:
                    await self._service.run(operation, context)
        except DfsError:
            self._sessions.leases.release(session.leases, made)
            for ino, _ in opens:
                self._sessions.closed(session, ino, 1)
            raise
        session.unflushed = request.untold
        readable = [step.ino for step in steps if isinstance(step.operation, wire.Create | wire.Open)]
        session.leases.grant(readable, wire.Level.READ)
        for ino, count in closes:
            self._sessions.closed(session, ino, count)
        self._sessions.leases.release(session.leases, list(_removed(request.steps)))
        return wire.Followed(self._deferral.allows_write_back, self._receipts(session, opens))

    def _steps_in_scope(self, session: Session, request: wire.Follow) -> list[wire.Step]:
        """Return the steps for which a scoped mount gets opens and leases. Raises AccessDenied.

        The transaction checks the changes. It does not see opens, and checks nothing if the batch was applied before.
        """
        for numbers in request.reserved:
            reserved = range(numbers.first, numbers.end)
            if reserved not in session.reserved and self._reclaim_tokens.is_valid_reservation(numbers):
                session.reserved.append(reserved)
        if not all(session.has_reserved(one.ino) for one in request.steps if isinstance(one.operation, wire.Create)):
            raise AccessDenied("the inode number of a new file was not reserved for this mount")

        def select(txn: ReadTxn) -> list[wire.Step]:
            bounds = Bounds(txn, session.who.scope)

            def is_allowed(ino: InodeId) -> bool:
                if records.find_attr(txn, ino) is None:  # another mount may be about to create it
                    return session.has_reserved(ino)
                return may_flush(txn, bounds, ino, session.learned.is_open, session.has_reserved)

            granting = (wire.Create, wire.Open)
            return [one for one in request.steps if not isinstance(one.operation, granting) or is_allowed(one.ino)]

        return self._engine.read(select)

    def _receipts(self, session: Session, opens: Sequence[tuple[InodeId, OpenMode]]) -> dict[InodeId, str]:
        """Return the reclaim tokens of those files that a scoped mount still has open."""
        if not session.who.scope.is_limited:
            return {}
        now_s = self._service.now_ns() / 1e9
        return {ino: self._reclaim_tokens.receipt(ino, session.who, now_s) for ino, _ in opens if session.opens[ino]}

    def _owns(self, session: Session, directory: InodeId) -> bool:
        return self._sessions.leases.table.owners.get(directory) is session.leases

    def _claim(self, session: Session, steps: Sequence[wire.Step]) -> list[InodeId]:
        """Lease to the session the subdirectories that its flushed operations create, and return them.

        This happens before other clients can see them.
        """
        made: list[InodeId] = []
        for step in steps:
            operation = step.operation
            if (
                isinstance(operation, wire.Create) and operation.kind is FileType.DIRECTORY
                and self._owns(session, operation.parent) and session.has_reserved(step.ino)
            ):  # fmt: skip
                self._sessions.leases.table.assign(session.leases, step.ino)
                _grant_listing(session, step.ino)
                made.append(step.ino)
        return made


def _grant_listing(session: Session, directory: InodeId) -> None:
    """Grant the leases on a directory and its names that remain when the exclusive lease is released."""
    session.leases.grant([directory])
    session.leases.grant_entries(directory, is_complete=True)


def _opens_and_closes(steps: Sequence[wire.Step]) -> tuple[list[tuple[InodeId, OpenMode]], list[tuple[InodeId, int]]]:
    """Return the opens of a batch with their modes, and its closes with their counts.

    Files that it creates and closes again are left out, because no other client can have seen them open.
    """
    opens: list[tuple[InodeId, OpenMode]] = []
    closes: list[tuple[InodeId, int]] = []
    new_files: dict[InodeId, int] = {}  # with their open counts
    for step in steps:
        operation = step.operation
        if isinstance(operation, wire.Create):
            new_files[step.ino] = 0
        if isinstance(operation, wire.Close):
            closes.append((step.ino, operation.count))
            more = -operation.count
        elif isinstance(operation, wire.Open) or (isinstance(operation, wire.Create) and operation.open):
            opens.append((step.ino, operation.open_mode))
            more = 1
        else:
            continue
        if step.ino in new_files:
            new_files[step.ino] += more
    return [one for one in opens if new_files.get(one[0]) != 0], [one for one in closes if new_files.get(one[0]) != 0]


def _removed(steps: Sequence[wire.Step]) -> Iterator[InodeId]:
    """Yield the inodes, possibly directories, that flushed operations remove by rmdir or replace by rename."""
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


def _written_bytes(steps: Sequence[wire.Step]) -> int:
    """Return the total bytes that flushed operations write. Raises InvalidArgument for an empty or oversized write."""
    sizes = [step.operation.size for step in steps if isinstance(step.operation, wire.Write)]
    if sizes and not 0 < min(sizes) <= max(sizes) <= wire.STEP_BYTES_MAX:
        raise InvalidArgument(f"a flushed write must have 1 to {wire.STEP_BYTES_MAX} bytes")
    return sum(sizes)


def _require_write_back(session: Session) -> None:
    """Raise AccessDenied for a token that is read-only or has a uid. A mount cannot check a user's permissions."""
    require_writing(session.who)
    if session.who.user is not None:
        raise AccessDenied("directories are not leased to a token with a uid")
