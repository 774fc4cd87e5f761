"""Handles a mount's writes: it grants and commits blocks that the mount sends to datanodes itself, and stores small
writes that are sent inline, most of them deferred (blocks/deferral.py).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from dfslib.errors import BlockGone, FileTooLarge, InvalidArgument, Stale
from dfslib.model import BLOCK_SIZE, BlockId, BlockRef, InodeId, Origin
from dfslib.namenode.access.clients import require_writing
from dfslib.namenode.blocks.deferral import TOTAL_MAX, Deferral
from dfslib.namenode.blocks.pack import Packer
from dfslib.namenode.blocks.unsynced import Unsynced
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.history.snapshots import numbers
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.once import Remembered
from dfslib.namenode.operations.queries import FindUsable
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.contexts import Contexts, Fence
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from dfslib.transfer.fan_out import Recipient
from dfslib.tree.content import Range
from dfslib.tree.operations.contents import CopyRange, Deferred, NotDeferred
from dfslib.tree.operations.mount_requests import require_pieces, write_of
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByNumber
from dfslib.wire import session as wire
from dfslib.wire.origins import origin_path

_GRANTS_MAX = 64
"""The most blocks granted per request."""


class Writing:
    def __init__(
        self, service: Service, contexts: Contexts, sessions: Sessions, writer: BlockWriter, packer: Packer,
        deferral: Deferral, unsynced: Unsynced,
        sending: Callable[[BlockId, int, Sequence[Recipient]], str] = lambda block, required, targets: "",
    ) -> None:  # fmt: skip
        """Create the handlers of mounts' write requests.

        `sending` returns the access token with which a datanode forwards a block to the given recipients.
        """
        self._sending = sending
        self._service = service
        self._contexts = contexts
        self._sessions = sessions
        self._writer = writer
        self._packer = packer
        self._deferral = deferral
        self._unsynced = unsynced

    def allocate(self, session: Session, request: wire.Allocate) -> wire.BlockGrants | None:
        """Grant new blocks and their datanodes, or return None if that needs `allocate_later`.

        Raises AccessDenied, NotEnoughDatanodes, NoSpace.
        """
        copies = self._copies_to_allocate(session, request)
        if self._writer.must_wait(copies, request.size_bytes, request.full):
            return None
        return self._grant(session, request, copies)

    async def allocate_later(self, session: Session, seq: int, request: wire.Allocate) -> wire.BlockGrants:
        """Like `allocate`, after automatic snapshots have made space. Raises Stale if the session has ended by then."""
        copies = self._copies_to_allocate(session, request)
        if await self._writer.wait_for_space(copies, request.size_bytes, request.full):
            request = replace(request, full=[])
        if session not in self._sessions.all():
            raise Stale("the session has ended")
        return self._grant(session, request, copies)

    def _copies_to_allocate(self, session: Session, request: wire.Allocate) -> int:
        require_writing(session.who)
        if not 0 < request.count <= _GRANTS_MAX:
            raise InvalidArgument(f"a request must allocate 1 to {_GRANTS_MAX} blocks")
        is_new = request.ino == wire.NOTHING
        return self._writer.copies(request.replication) if is_new else self._copies(session, request.ino)

    def _grant(self, session: Session, request: wire.Allocate, copies: int) -> wire.BlockGrants:
        grants: list[wire.BlockGrant] = []
        for _ in range(request.count):
            block, targets = self._writer.grant(copies, request.near, request.full)
            session.blocks[block] = [target.node for target in targets]
            wanted, required = [wire.Target(*target) for target in targets], self._writer.required(copies)
            grants.append(wire.BlockGrant(block, wanted, required, self._sending(block, required, targets)))
        return wire.BlockGrants(grants)

    def abandon(self, session: Session, request: wire.Abandon) -> wire.Done:
        for block in request.blocks:
            self._writer.slowed(set(session.blocks.get(block, ())).intersection(request.failed))
            self._sessions.drop_block(session, block, used=False)
        return wire.Done()

    async def commit(self, session: Session, seq: int, request: wire.Commit) -> wire.Attributes:
        """Add uploaded blocks to a file."""
        operation = write_of(request, request.extents, blocks=request.blocks, size=request.size)
        context = self._context(session, seq, request)
        done = await self.run_commits(session, operation, context, [request], are_synced=False)
        return _answer(done, request.append, sum(extent.length for extent in request.extents))

    async def run_commits(
        self,
        session: Session,
        operation: Operation,
        context: Context,
        commits: Sequence[wire.Commit],
        *,
        are_synced: bool = True,
    ) -> Done:
        """Run an operation that applies `commits`, and release their blocks from the session.

        The blocks of a retry are discarded, unless the first attempt used the same ones. Raises BlockGone if a block is
        not granted to the session, or was granted on a drained datanode. Unless the blocks `are_synced`, an fsync of
        their files will wait for them.
        """
        refs = {ref.block: ref for commit in commits for ref in commit.blocks}
        if (before := self._earlier_result(context)) is not None:
            await self._service.until_replicated()
            done, repeated = before.done, True
        else:
            for ref in refs.values():
                _check_block(session, ref)
            for commit in commits:
                _check_commit(commit, refs)
            with self._writer.committing(refs):
                for commit in () if are_synced else commits:
                    self._unsynced.note(commit.ino, commit.blocks)
                done, repeated, _ = await self._service.run(operation, context)
        for ref in refs.values():
            if not repeated:  # a retry's block references have not been validated
                self._writer.stored(ref)
            self._writer.accepted_without(set(session.blocks.get(ref.block, ())).difference(ref.nodes))
            self._sessions.drop_block(session, ref.block, used=not repeated)
        return done

    async def write(self, session: Session, seq: int, request: wire.Write) -> wire.Attributes:
        require_writing(session.who)
        data = b"".join([piece.data for piece in request.pieces])
        if len(data) > wire.INLINE_MAX:
            raise FileTooLarge(f"an inline write must be at most {wire.INLINE_MAX} bytes")
        require_pieces(request.pieces)
        context = self._context(session, seq, request)
        if (before := self._earlier_result(context)) is not None:
            await self._service.until_replicated()
            return _answer(before.done, request.append, len(data))
        copies = None if self._writer.has_ample_space(TOTAL_MAX) else self._copies(session, request.ino)
        admission = self._deferral.admit(request.ino, len(data), copies)
        if admission is not None:
            block = self._deferral.new_id()
            deferred = Deferred({block: data}, admission.may_stay)
            operation = write_of(request, wire.placed(request.pieces, block, 0), deferred=deferred)
            try:
                with admission:
                    done, repeated, _ = await self._service.run(operation, context)
            except NotDeferred:
                pass
            else:  # an earlier attempt may have gone to datanodes instead, without a sync
                answer = _answer(done, request.append, len(data))
                return answer if repeated else replace(answer, synced=True, block=block)
        copies = self._copies(session, request.ino)
        return _answer(await self._store(context, request, data, copies), request.append, len(data))

    async def _store(self, context: Context, request: wire.Write, data: bytes, copies: int) -> Done:
        offset = request.pieces[0].offset if request.pieces else 0
        origin = Origin(origin_path(request.ino), request.ino, offset, len(data))
        packed = await self._packer.store(data, origin, copies, sync=request.sync)
        used = False
        try:
            extents = wire.placed(request.pieces, packed.ref.block, packed.block_offset)
            if not request.sync:
                self._unsynced.note(request.ino, [packed.ref])
            done, repeated, _ = await self._service.run(write_of(request, extents, blocks=[packed.ref]), context)
            used = not repeated
            return done
        finally:
            self._writer.release(packed.ref.block, packed.ref.nodes, used=used)

    async def copy_range(self, session: Session, seq: int, request: wire.CopyRange) -> wire.Attributes:
        self._unsynced.shared(numbers.split(request.source).ino, request.target)  # a snapshot has the file's blocks
        source = Range(request.source, request.source_offset, request.source_offset + request.length)
        operation = CopyRange(source, request.target, request.target_offset, request.whole, request.caller_uid)
        fence = Fence(request.target, request.generation)
        outcome = await self._service.run(operation, self._contexts.context(session, seq, fence=fence))
        return _answer(outcome.done, append=False, length=0)

    async def sync(self, request: wire.Sync) -> wire.Done:
        """Make a file's blocks durable. Raises Unavailable if no holder is reachable, or the error of a failed sync."""
        self._writer.recheck_holders(self._unsynced.noted(request.ino))
        await self._unsynced.sync(request.ino)
        return wire.Done()

    def _earlier_result(self, context: Context) -> Remembered | None:
        may_be_retry = context.identity is not None and context.identity.may_be_retry
        return self._service.remembered(context) if may_be_retry else None

    def _context(self, session: Session, seq: int, request: wire.Write | wire.Commit) -> Context:
        fence = Fence(request.ino, request.generation)
        blocks = [ref.block for ref in request.blocks] if isinstance(request, wire.Commit) else []
        return self._contexts.context(
            session, seq, fence=fence, repeats=request.repeats, blocks=blocks, is_acknowledged=True
        )

    def _copies(self, session: Session, ino: InodeId) -> int:
        return self._writer.copies(self._service.look(FindUsable(ByNumber(ino)), session.looking).replication)


def _check_block(session: Session, ref: BlockRef) -> None:
    if not (0 <= ref.size <= BLOCK_SIZE and 0 <= ref.crc32c < 1 << 32) or len(set(ref.nodes)) < len(ref.nodes):
        raise InvalidArgument("a block has an invalid size, checksum or list of datanodes")
    granted = session.blocks.get(ref.block)
    if granted is None:
        raise BlockGone
    if not ref.nodes or not set(ref.nodes) <= set(granted):
        raise InvalidArgument("a block must be stored only on datanodes for which it was granted")


def _check_commit(commit: wire.Commit, refs: Mapping[BlockId, BlockRef]) -> None:
    """Check a commit against the blocks of its whole request."""
    sizes: dict[BlockId, int] = {}
    for ref in commit.blocks:
        if ref.block in sizes:
            raise InvalidArgument("the commit lists a block twice")
        if ref != refs[ref.block]:
            raise InvalidArgument("two commits describe the same block differently")
        sizes[ref.block] = ref.size
    require_pieces(commit.extents)
    for extent in commit.extents:
        size = sizes.get(extent.block)
        if size is None:
            raise BlockGone
        if extent.length <= 0 or not 0 <= extent.block_offset <= size - extent.length:
            raise InvalidArgument("an extent lies outside of its block")


def _answer(done: Done, append: bool, length: int) -> wire.Attributes:
    assert done.attr is not None
    return wire.Attributes(done.attr, offset=done.attr.size - length if append else 0)
