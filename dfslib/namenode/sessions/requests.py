"""Dispatches a mount's requests to their handlers, and builds the answers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from msgspec.structs import replace

from dfslib.errors import AccessDenied, BadHandle, NotEmpty, NotFound, ReadOnly, Stale, WouldBlock
from dfslib.model import Attr, FileType, InodeId, is_in_snapshot
from dfslib.namenode.access.reclaim_tokens import ReclaimTokens
from dfslib.namenode.operations.learned import needs_lookup
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.changes import ChangeRequests
from dfslib.namenode.sessions.contexts import Contexts, Fence
from dfslib.namenode.sessions.locking.waits import UNLOCK, WRITE
from dfslib.namenode.sessions.quota_grants import QuotaGrants
from dfslib.namenode.sessions.reading import Reading
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.namenode.sessions.writeback import WritebackRequests
from dfslib.namenode.sessions.writing import Writing
from dfslib.tree.operations import attributes
from dfslib.tree.operations.contents import Punch
from dfslib.tree.operations.mount_requests import operation_of
from dfslib.tree.operations.operation import Operation
from dfslib.tree.operations.places import ByNumber, Named
from dfslib.wire import session as wire
from dfslib.wire.changes import ReadChanges, ScanChanges
from dfslib.wire.open_modes import OpenMode, Probed
from dfslib.wire.quotas import ClaimQuota

_ACCESSES_MAX: Final = 4096
"""The most access times updated per request. Further ones are dropped, because they matter little."""
_MAY_CHANGE_NOTHING: Final = (wire.Create, wire.Rename, wire.SetAttr, wire.Punch, wire.CopyRange)
"""Requests whose answers carry attributes even if nothing changes. The mount caches those, so their inodes are marked
as cached before the request runs. Inodes that it does change are marked anyway (`Session.changed_itself`).
"""


class GatewayCalls(Protocol):
    """Answers the calls that gateways make for their clients, like `Requests.look` and `Requests.change`."""

    def look(self, session: Session, request: wire.ForClient) -> wire.Result | None: ...

    async def change(self, session: Session, seq: int, request: wire.ForClient) -> wire.Result: ...


class Requests:
    done: Final = wire.Done()

    def __init__(
        self,
        service: Service,
        sessions: Sessions,
        contexts: Contexts,
        reading: Reading,
        writing: Writing,
        reclaim_tokens: ReclaimTokens,
        writeback: WritebackRequests,
        quotas: QuotaGrants,
        gateways: GatewayCalls,
        changes: ChangeRequests,
    ) -> None:
        self._service = service
        self._sessions = sessions
        self._contexts = contexts
        self._reading = reading
        self._writing = writing
        self._reclaim_tokens = reclaim_tokens
        self._writeback = writeback
        self._looks: Mapping[type, Callable[[Session, Any], wire.Result | None]] = {
            wire.Lookup: self._lookup,
            wire.GetAttr: self._get_attr,
            wire.ReadDirectory: self._read_directory,
            wire.GetLayout: reading.layout,
            wire.GetXattr: reading.get_xattr,
            wire.ListXattrs: reading.list_xattrs,
            wire.ReadDeferred: reading.read_deferred,
            wire.GetExport: reading.get_export,
            wire.GetSpace: lambda session, request: quotas.space(
                session, request, replace(reading.space(session), reserve=sessions.send_nodes().reserve)
            ),
            wire.Release: self._release,
            Probed: self._probed,
            wire.Open: self._open_at_once,
            wire.Close: self._close,
            wire.Allocate: writing.allocate,
            wire.Abandon: writing.abandon,
            wire.ForClient: gateways.look,
        }
        self._changes: Mapping[type, Callable[[Session, int, Any], Awaitable[wire.Result]]] = {
            wire.GetLayout: lambda session, seq, request: reading.long_layout(session, request),
            wire.ReadDirectory: reading.read_snapshot_directory,
            wire.Open: self._open_shared,
            wire.Resolve: self._resolve,
            wire.SetAttr: self._set_attr,
            wire.Create: self._create,
            wire.CreateUnnamed: self._create_unnamed,
            wire.Link: self._link,
            wire.Unlink: self._remove,
            wire.Rmdir: self._remove,
            wire.Rename: self._rename,
            wire.SetXattr: self._set_xattr,
            wire.RemoveXattr: self._remove_xattr,
            wire.NoteAccess: self._note_access,
            wire.Punch: self._punch,
            wire.CopyRange: writing.copy_range,
            wire.Allocate: writing.allocate_later,
            wire.Commit: writing.commit,
            wire.Write: writing.write,
            wire.Sync: self._sync,
            wire.GetLock: self._get_lock,
            wire.SetLock: self._set_lock,
            wire.Acquire: self._writeback.acquire,
            wire.Reserve: self._writeback.reserve,
            wire.Follow: self._writeback.follow,
            ClaimQuota: quotas.claim,
            wire.ForClient: gateways.change,
            ReadChanges: changes.read,
            ScanChanges: changes.scan,
        }

    def look(self, session: Session, operation: wire.Operation) -> wire.Result | None:
        """Handle a quick request synchronously. Return None if it needs a transaction or may have to wait."""
        if session.who.gateway or isinstance(operation, wire.ForClient):
            _require_gateway_request(session, operation)
        if (handler := self._looks.get(type(operation))) is None:
            return None
        try:
            return handler(session, operation)
        finally:  # invalidations must precede any answer that reveals the change, including an error
            self._sessions.send_invalidations()

    def blocking_directories(self, session: Session, operation: wire.Operation) -> list[InodeId]:
        """Return the directories leased to other mounts that must be recalled before this operation can run.

        Directories outside the session's scope are omitted.
        """
        if isinstance(operation, wire.Acquire):  # it is refused: the mount's own returns may be waiting for the answer
            return []
        others = self._sessions.leases.table.owned_by_others(session.leases, wire.named_in(operation))
        return [one for one in others if self._reading.has(session, one)] if others and session.who.is_bound else others

    async def change(self, session: Session, seq: int, operation: wire.Operation) -> wire.Result:
        """Handle a request that may wait or needs a transaction. A change is applied once, however often it is sent."""
        if isinstance(operation, _MAY_CHANGE_NOTHING):
            session.leases.grant(ino for ino in wire.named_in(operation) if self._reading.has(session, ino))
        try:
            return await self._changes[type(operation)](session, seq, operation)
        finally:  # as in `look`
            self._sessions.send_invalidations()

    # ------------------------------------------------------------------------------------------- held by a session

    def _release(self, session: Session, request: wire.Release) -> wire.Result:
        self._sessions.leases.handle(session, request)
        return self.done

    def _probed(self, session: Session, request: Probed) -> wire.Result:
        self._sessions.probes.replied(session, request)
        return self.done

    def _close(self, session: Session, request: wire.Close) -> wire.Result:
        self._sessions.closed(session, request.ino, request.count)
        return self.done

    def _lookup(self, session: Session, request: wire.Lookup) -> wire.Attributes:
        files = []
        try:
            answer = self._reading.lookup(session, request)
            if answer.extents is not None:
                files.append(answer.attr.ino)
            return answer
        finally:  # a mount also caches the absence of a name
            self._sessions.leases.grant_read(session, files, name=(request.parent, request.name))

    def _read_directory(self, session: Session, request: wire.ReadDirectory) -> wire.Entries | None:
        if is_in_snapshot(request.ino):
            return None
        answer = self._reading.read_directory(session, request)
        self._sessions.leases.grant_read(session, answer.files, listing=request.ino)
        return answer

    def _open_at_once(self, session: Session, request: wire.Open) -> wire.Attributes | None:
        mode = request.open_mode
        if mode is OpenMode.READ or (
            mode is not OpenMode.EXECUTE and self._sessions.sharing.is_clear(session, request.ino, mode)
        ):
            return self._open(session, request)
        return None

    async def _open_shared(self, session: Session, seq: int, request: wire.Open) -> wire.Attributes:
        """Open a file after resolving write, execute or mmap conflicts with other mounts. Raises InUse."""
        self._reading.require_openable(session, request.ino)
        await self._sessions.sharing.settle(session, request.ino, request.open_mode)
        answer = self._open(session, request)
        if request.open_mode is not OpenMode.EXECUTE:
            return answer
        try:  # a transaction that found no program running may still be in flight, and must precede the answer
            await self._service.until_replicated()
            return self._open(session, wire.Open(request.ino))
        finally:
            self._sessions.closed(session, request.ino, 1)

    def _open(self, session: Session, request: wire.Open, *, is_new: bool = False) -> wire.Attributes:
        if session.who.is_bound and not self._has_receipt(session, request):
            self._reading.require(session, request.ino)
        self._sessions.opened(session, request.ino)
        try:
            answer = self._reading.file(session, request.ino)
            if self._must_be_direct(session, request, answer.attr, is_new):
                answer = replace(answer, direct=True)
        except BaseException:
            self._sessions.closed(session, request.ino, 1)
            raise
        self._sessions.leases.grant_read(session, [request.ino])
        return self._with_receipt(session, answer)

    def _must_be_direct(self, session: Session, request: wire.Open, attr: Attr, is_new: bool) -> bool:
        """Record an open's mode, and return whether the mount must use direct I/O for it. Raises InUse, ReadOnly."""
        sharing = self._sessions.sharing
        if is_in_snapshot(attr.ino) and {request.open_mode, *request.held} - {OpenMode.READ, OpenMode.EXECUTE}:
            raise ReadOnly("snapshots are read-only")
        if request.held:
            return sharing.reclaim(session, attr, request.held)
        return request.open_mode is not OpenMode.READ and sharing.grant(session, attr, request.open_mode, is_new=is_new)

    def _get_attr(self, session: Session, request: wire.GetAttr) -> wire.Attributes:
        return self._with_receipt(session, self._reading.get_attr(session, request))

    async def _resolve(self, session: Session, seq: int, request: wire.Resolve) -> wire.Attributes:
        """Return the attributes of a file handle's inode, once no other mount treats it as private.

        A mount changes the files that it has created locally while it holds their directory. An inode does not record
        its directory, so all leases of the mounts that may have created it are recalled.
        """
        ino, leases = request.ino, self._sessions.leases
        if needs_lookup(session.who, ino):  # that lookup has recalled the file's directory
            return self._get_attr(session, wire.GetAttr(ino))
        try:
            answer = self._get_attr(session, wire.GetAttr(ino))
            if answer.attr.is_dir:  # its own lease has been recalled
                return answer
            self._sessions.send_invalidations()  # records the maker's lease if the creation was just committed
            makers = [one for one in self._sessions.all() if one.leases.has(ino) or one.known_before]
        except NotFound:  # its creation may not be flushed yet
            makers = [one for one in self._sessions.all() if one.has_reserved(ino) or one.known_before]
        holders = {one.leases for one in makers if one is not session}
        for _ in range(2 if holders else 0):  # the first flush may create subdirectories, which inherit leases
            held = [one for one, holder in leases.table.owners.items() if holder in holders]
            await leases.recall_directories([one for one in held if self._reading.has(session, one)], session)
        return self._get_attr(session, wire.GetAttr(ino))

    def _has_receipt(self, session: Session, request: wire.Open) -> bool:
        now_s = self._service.now_ns() / 1e9
        return self._reclaim_tokens.is_valid_open_token(request.receipt, request.ino, session.who, now_s)

    def _with_receipt(self, session: Session, answer: wire.Attributes) -> wire.Attributes:
        """Add a reclaim token to the answer if a scoped session has the file open."""
        ino = answer.attr.ino
        if not session.who.is_bound or not session.opens[ino]:
            return answer
        return replace(answer, receipt=self._reclaim_tokens.receipt(ino, session.who, self._service.now_ns() / 1e9))

    async def _sync(self, session: Session, seq: int, request: wire.Sync) -> wire.Done:
        # The client may have read data whose write has not been acknowledged yet, and may never be.
        await self._service.until_replicated()
        self._reading.require(session, request.ino)
        return await self._writing.sync(request)

    async def _get_lock(self, session: Session, seq: int, request: wire.GetLock) -> wire.LockAnswer:
        self._reading.require(session, request.ino)
        answer = await self._sessions.locks.get(session.id, request)
        if answer.held and await self._probe_blockers(session, request):
            return await self._sessions.locks.get(session.id, request)
        return answer

    async def _set_lock(self, session: Session, seq: int, request: wire.SetLock) -> wire.Result:
        if request.kind != UNLOCK:  # the file may be closed by then, and without a name
            self._reading.require_openable(session, request.ino)
        if request.kind == WRITE and not session.who.may_write:
            raise BadHandle("a read-only client cannot take a write lock")  # as in flock(2) over NFS
        locks = self._sessions.locks
        proven = self._reclaim_tokens.lock_grant(request) if request.reclaim else None
        recovering = session.recovering and not session.was_lockless
        try:
            generation = await locks.acquire(session.id, seq, request, recovering=recovering, proven=proven)
        except WouldBlock:
            if request.wait or not await self._probe_blockers(session, request):
                raise
            generation = await locks.acquire(session.id, seq, request)
        grant = None if request.reclaim or request.kind == UNLOCK else locks.grant_of(session.id, request)
        receipt = b"" if grant is None else self._reclaim_tokens.lock_receipt(request, grant)
        return wire.Done(generation=generation, receipt=receipt)

    async def _probe_blockers(self, session: Session, request: wire.SetLock | wire.GetLock) -> bool:
        """Ask the mounts with conflicting locks to release any whose descriptors are already closed.

        Returns whether there were such mounts, so that the lock request is worth retrying.
        """
        blockers = self._sessions.locks.blockers(session.id, request)
        await asyncio.gather(*(self._sessions.probes.ask(one, request.ino) for one in blockers))
        return bool(blockers)

    # ------------------------------------------------------------------------------------------------------- names

    async def _create(self, session: Session, seq: int, request: wire.Create) -> wire.Attributes:
        """Create an inode, and open it if requested. Raises Exists, IsADirectory and other namespace errors."""
        about = self._lookup(session, wire.Lookup(request.parent, request.name)).attr.ino if request.repeats else None
        creating, name = self._sessions.sharing.creating, (request.parent, request.name)
        creating.add(name)
        try:
            answer = await self._attributes(
                session, seq, operation_of(request), request.parent, is_acknowledged=request.is_salvage,
                repeats=request.repeats, about=about,
            )  # fmt: skip
        finally:
            creating.discard(name)
        session.learn(request.parent, request.name, answer.attr.ino)
        if not request.open or answer.attr.type is not FileType.FILE:
            return answer
        ino, mode = answer.attr.ino, request.open_mode
        is_new = answer.created and bool(answer.directories)  # a retry has none, and others may have the file open
        if not is_new and mode is not OpenMode.READ:
            await self._sessions.sharing.settle(session, ino, mode)
        try:
            opened = self._open(session, wire.Open(ino, open_mode=mode), is_new=is_new)
        except NotFound:  # another client has removed it since, but it existed and counts as open
            self._sessions.opened(session, answer.attr.ino)
            return answer
        return replace(opened, created=answer.created, directories=answer.directories)

    async def _create_unnamed(self, session: Session, seq: int, request: wire.CreateUnnamed) -> wire.Attributes:
        """Create and open a file without a name. Raises Stale if this is a retry and the file was freed meanwhile."""
        with self._sessions.keeping_new_files():
            outcome = await self._service.run(operation_of(request), self._contexts.context(session, seq))
            assert outcome.done.attr is not None
            ino = outcome.done.attr.ino
            self._sessions.opened(session, ino)
        try:
            if outcome.repeated:  # nothing has kept it since the first attempt, so it may be about to be freed
                await self._service.until_replicated()
            return replace(self._open(session, wire.Open(ino, open_mode=request.open_mode), is_new=True), created=True)
        except NotFound:
            raise Stale("the new file was freed before it could be opened") from None
        finally:
            self._sessions.closed(session, ino, 1)

    async def _link(self, session: Session, seq: int, request: wire.Link) -> wire.Attributes:
        answer = await self._attributes(session, seq, operation_of(request), request.parent)
        session.learn(request.parent, request.name, request.ino)
        return answer

    async def _remove(self, session: Session, seq: int, request: wire.Unlink | wire.Rmdir) -> wire.Done:
        removed = Named(request.parent, request.name)
        return await self._retry_after_recall(
            session, removed, lambda: self._done(session, seq, operation_of(request), request.parent)
        )

    async def _retry_after_recall(
        self, session: Session, removed: Named, change: Callable[[], Awaitable[wire.Done]]
    ) -> wire.Done:
        """Run a change, and after NotEmpty retry it once the directory `removed` has been recalled.

        Its holder may have emptied it without flushing yet.
        """
        try:
            return await change()
        except NotEmpty:
            leases = self._sessions.leases
            if not (held := leases.held_by_others(session, self._reading.leads_to(session, removed))):
                raise
            await leases.recall_directories(held, session)
            return await change()

    async def _rename(self, session: Session, seq: int, request: wire.Rename) -> wire.Done:
        done = await self._retry_after_recall(
            session,
            Named(request.new_parent, request.new_name),
            lambda: self._done(session, seq, operation_of(request), request.parent, request.new_parent),
        )
        self._reading.learn_names(session, (request.parent, request.name), (request.new_parent, request.new_name))
        return done

    # -------------------------------------------------------------------------------------- attributes and content

    async def _set_attr(self, session: Session, seq: int, request: wire.SetAttr) -> wire.Attributes:
        if session.who.is_member and (user := session.who.user) is not None:
            # `cp -a` and `rsync -a` name the host's ids, and fail if they are refused. An upload ignores them too.
            request = replace(request, uid=None, gid=request.gid if request.gid in user.all_groups else None)
        return await self._attributes(session, seq, operation_of(request), fence=Fence(request.ino, request.generation))

    async def _set_xattr(self, session: Session, seq: int, request: wire.SetXattr) -> wire.Done:
        inode = ByNumber(request.ino)
        operation = attributes.SetXattr(
            inode, request.name, request.value, request.create, request.replace, request.caller_uid
        )
        return await self._done(session, seq, operation)

    async def _remove_xattr(self, session: Session, seq: int, request: wire.RemoveXattr) -> wire.Done:
        operation = attributes.RemoveXattr(ByNumber(request.ino), request.name, request.caller_uid)
        return await self._done(session, seq, operation)

    async def _note_access(self, session: Session, seq: int, request: wire.NoteAccess) -> wire.Done:
        times = [one for one in request.times[:_ACCESSES_MAX] if self._reading.may_open(session, one[0])]
        return await self._done(session, seq, attributes.NoteAccess(times))

    async def _punch(self, session: Session, seq: int, request: wire.Punch) -> wire.Attributes:
        operation = Punch(ByNumber(request.ino), request.start, request.end, request.caller_uid)
        return await self._attributes(session, seq, operation, fence=Fence(request.ino, request.generation))

    async def _attributes(
        self,
        session: Session,
        seq: int,
        operation: Operation,
        *directories: InodeId,
        fence: Fence | None = None,
        is_acknowledged: bool = False,
        repeats: Sequence[str] = (),
        about: InodeId | None = None,
    ) -> wire.Attributes:
        for one in directories:  # the mount has a lease on a new entry as soon as it exists
            session.leases.grant_entries(one)
        context = self._contexts.context(
            session, seq, *directories, fence=fence, repeats=repeats, about=about, is_acknowledged=is_acknowledged
        )
        done, _, after = await self._service.run(operation, context)
        assert done.attr is not None
        return wire.Attributes(done.attr, done.created, directories=after)

    async def _done(self, session: Session, seq: int, operation: Operation, *directories: InodeId) -> wire.Done:
        for one in directories:
            session.leases.grant_entries(one)
        outcome = await self._service.run(operation, self._contexts.context(session, seq, *directories))
        return wire.Done(outcome.directories)


def _require_gateway_request(session: Session, operation: wire.Operation) -> None:
    """Raise AccessDenied unless a gateway has sent a call for a client, or a request that concerns no file."""
    if not session.who.gateway:
        raise AccessDenied("only a gateway can make calls for other clients")
    is_for_new_blocks = isinstance(operation, wire.Allocate) and operation.ino == wire.NOTHING
    if not (is_for_new_blocks or isinstance(operation, wire.ForClient | wire.Abandon | wire.Release)):
        raise AccessDenied("a gateway can use files only on behalf of its clients")
