"""Creates, removes and renames names, and updates the caches: the namenode notifies only other clients.

A change under an exclusive lease happens in one step of the event loop, and its result is simply cached. Any other can
overlap with replies and recalls, so its names are uncertain while it is in flight.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from dfslib.errors import CrossesSnapshot, InputOutput, InvalidArgument, NameTooLong, ReadOnly, SessionLost
from dfslib.model import NAME_MAX, Attr, InodeId, is_in_snapshot
from dfslib.peer.session.client import SessionClient
from dfslib.peer.session.deadlines import retrying
from dfslib.vfs.cache.dentries import Dentry, Name
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import RENAME_EXCHANGE, RENAME_NOREPLACE, RENAME_WHITEOUT, Caller
from dfslib.vfs.ops.lookup import Lookups
from dfslib.vfs.writeback.lost_answers import lost_answer
from dfslib.vfs.writeback.lost_found import look
from dfslib.vfs.writeback.metadata import MetadataWriteback
from dfslib.wire import session as wire


class NamespaceOps:
    """The name changes of `FileSystem`."""

    def __init__(
        self, session: SessionClient, files: OpenFiles, kernel: KernelCache,
        leases: LeaseTable, lookups: Lookups, writeback: MetadataWriteback,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._cache = leases.cache
        self._kernel = kernel
        self._names = kernel.names
        self._leases = leases
        self._lookups = lookups
        self._writeback = writeback

    async def make(self, operation: wire.Create) -> Attr:
        check_name(operation.name)
        epoch = self.making(operation.parent, operation.name)
        with self._leases.changing_names:
            try:
                attr = await self._lookups.ask(operation, epoch)
            except SessionLost as error:
                attr = self._lookups.accept_reply(await lost_answer(self._session, operation, error), epoch)
        self.made(operation.parent, operation.name, attr.ino, epoch)
        return attr

    def create_here(self, operation: wire.Create) -> wire.Attributes | None:
        """Create a name under an exclusive lease, for the kernel. Return None if that needs a request."""
        if self._session.has_abandoned or (answer := self._session.at_once(operation)) is None:
            return None
        assert isinstance(answer, wire.Attributes)
        self._applied_here(answer.directories, {(operation.parent, operation.name): answer.attr.ino})
        self._names.learn(operation.parent, operation.name, answer.attr.ino)
        return answer

    def _applied_here(self, directories: Sequence[Attr], names: Mapping[Name, InodeId | None]) -> None:
        self._leases.applied_here(directories, names)
        for attr in directories:
            self._kernel.attributes.renew(attr)

    def making(self, parent: InodeId, name: bytes) -> int:
        """Drop a name that is about to be created. Return the epoch from which replies about it are fresh."""
        epoch = self._changing_names(parent)
        self._cache.name_changed(parent, name)
        return epoch

    def made(self, parent: InodeId, name: bytes, ino: InodeId, epoch: int) -> None:
        """Record a created name that is being returned to the kernel."""
        self._leases.learn_own_name((parent, name), ino, epoch)
        self._lookups.given(parent, name, ino, epoch)

    def _changing_names(self, *directories: InodeId) -> int:
        """Invalidate inodes before and after a change. Return the epoch from which replies are fresh."""
        self._leases.changes += 1
        for directory in directories:
            self._leases.changed_here(directory)
        return self._leases.epoch

    async def link(self, ino: InodeId, parent: InodeId, name: bytes, uid: int) -> Attr:
        check_name(name)
        await self._files.before_changing(ino, None)
        self._files.states.names_changed_here()
        epoch = self.making(parent, name)
        operation = wire.Link(ino, parent, name, uid)
        with self._leases.changing_names:
            try:
                answer = await self._lookups.call(ino, operation)
            except SessionLost as error:
                answer = await lost_answer(self._session, operation, error)
            attr = self._lookups.accept_reply(answer, epoch)
        self._leases.outdate_answers(ino)
        self.made(parent, name, ino, epoch)
        return attr

    async def unlink(self, caller: Caller, parent: InodeId, name: bytes) -> None:
        await self._remove(wire.Unlink(parent, name, caller.uid), (parent, name))

    async def rmdir(self, caller: Caller, parent: InodeId, name: bytes) -> None:
        if (removed := await self._remove(wire.Rmdir(parent, name, caller.uid), (parent, name))) is not None:
            self._cache.forget_names(removed)

    async def _remove(self, operation: wire.Unlink | wire.Rmdir, name: Name) -> InodeId | None:
        """Return the inode that the name led to, if known."""
        (removed,) = self._change_here(operation, name) or await self._change_names(operation, name)
        self._names.unlinked(name)
        return removed

    async def rename(
        self, caller: Caller, parent: InodeId, name: bytes, new_parent: InodeId, new_name: bytes, flags: int
    ) -> None:
        exchange = flags == RENAME_EXCHANGE
        if flags & ~(RENAME_NOREPLACE | RENAME_WHITEOUT) and not exchange:
            raise InvalidArgument("rename supports RENAME_NOREPLACE and RENAME_WHITEOUT, or RENAME_EXCHANGE alone")
        check_name(new_name)
        whiteout = (caller.uid, caller.gid) if flags & RENAME_WHITEOUT else None
        old, new = (parent, name), (new_parent, new_name)
        operation = wire.Rename(
            parent, name, new_parent, new_name, bool(flags & RENAME_NOREPLACE), exchange, whiteout, caller.uid
        )
        is_plain = not exchange and self._files.settled and self._names.are_current() and self._names.find(*old)
        if is_plain and self._change_here(operation, old, new):
            self._leases.renamed(old)
            self._leases.renamed(new)
            self._names.move(old, new)
        else:
            await self._rename(operation, old, new)

    async def _rename(self, operation: wire.Rename, old: Name, new: Name) -> None:
        moves = {old: new, new: old} if operation.exchange else {old: new}
        dentries = {source: self._names.dentry(source) for source in moves}
        began = self._leases.epoch
        for source in moves:
            await self._files.before_renaming(*source)
        epoch = self._leases.epoch
        moved = {source: self._lookups.leads_to(source) for source in moves}
        await self._change_names(operation, old, new)
        is_released = self._leases.was_any_released((directory for directory, _ in moves), epoch)
        for source, target in moves.items():
            if (ino := moved[source]) is None or is_released or self._leases.name_has_changed(source, epoch):
                self._cache.forget()  # the moved inode's attributes have changed, and it is unknown which inode that is
            else:
                self._leases.learn_own_name(target, ino, epoch)
        self._move_as_the_kernel(moves, dentries, began)

    def _move_as_the_kernel(self, moves: Mapping[Name, Name], dentries: Mapping[Name, Dentry], began: int) -> None:
        """Mirror the kernel's handling of a rename in the model of its dentries.

        The kernel moves the dentries that it held before the request, even if it has received newer information since:
        invalidations, or the effect of this rename, because it revalidates names without the directory's lock
        (fuse_dentry_revalidate). Another client may also have changed the new name before the reply arrived. If a new
        name may lead to the wrong inode, all its candidates are marked as possibly stale.

        `moves` maps old names to new ones. `dentries` holds the old names' dentries in the epoch `began`.
        """
        names = dict.fromkeys((*moves, *moves.values()))
        is_overtaken = any(self._leases.name_has_changed(one, began) for one in names)
        led_to = {one: self._names.renamed(one) for one in names}
        for one in names:
            self._leases.renamed(one)
        for source, target in moves.items():
            dentry = dentries[source]
            for ino in dentry.earlier:
                self._kernel.name_may_lead_to(*target, ino)
            if (moved := dentry.last or led_to[source]) is not None:
                self._names.learn(*target, moved)
            if is_overtaken or not dentry.is_sure or led_to[source] is None:
                self._kernel.name_is_old(*target)

    def where(self, names: Iterable[Name]) -> list[InodeId | None]:
        """Return the last known inode of each name, or None."""
        return [self._cache.find(*one) or self._names.find(*one) for one in names]

    def _change_here(self, operation: wire.Operation, *names: Name) -> list[InodeId | None] | None:
        """Like `_change_names`, under an exclusive lease and not for an exchange. Return None if that fails."""
        if (led_to := self._writeback.find_names(names, self._cache)) is None or self._session.has_abandoned:
            return None
        ino, last = led_to[0], led_to[-1]
        if ino is None or (last is not None and self._files.unreported.include(last)):
            return None
        if (answer := self._session.at_once(operation)) is None:
            return None
        assert isinstance(answer, wire.Done)
        if len(names) == 1:
            self._applied_here(answer.directories, {names[0]: None})
        elif last != ino:  # a rename between two names of one file removes neither
            self._applied_here(answer.directories, {names[0]: None, names[1]: ino})
        for one in filter(None, led_to):
            self._files.states.name_changed_here(one)
        return led_to

    async def _change_names(self, operation: wire.Operation, *names: Name) -> list[InodeId | None]:
        """Send an unlink, rmdir or rename. Return the inodes that the names led to, if known."""
        led_to = self.where(names)
        self._files.states.names_changed_here()
        epoch = self._changing_names(*{parent for parent, _ in names})
        for one in names:  # they are unknown until the request completes
            self._cache.name_changed(*one)
        try:
            with self._leases.changing_names, self._names.moving(names, led_to):
                await self._files.unreported.report(led_to)  # the namenode keeps a removed file only for reported opens
                answer = await self._session.call(operation)
        except SessionLost:
            if not self._session.is_hard or not await self._was_applied(names, led_to[0]):
                raise
            answer = wire.Done()
        finally:
            # Replies that arrived meanwhile may predate the change.
            self._files.states.names_changed_here()
            self._changing_names(*filter(None, led_to))
        assert isinstance(answer, wire.Done)
        self._lookups.learn(answer.directories, epoch)
        if not isinstance(operation, wire.Rename):  # a rename between two names of one file removes neither
            self._leases.learn_own_name(names[0], None, epoch)
        return led_to

    async def _was_applied(self, names: Sequence[Name], ino: InodeId | None) -> bool:
        """Return whether a lost session has removed or renamed `ino`. If not, a hard mount repeats the call.

        Raises InputOutput if the inode is unknown, because a repeated call could then hit another file.
        """
        if ino is None:
            raise InputOutput("the session was lost, and whether the name was changed is not known")
        found = await retrying(partial(look, self._session.call, wire.Lookup(*names[-1])))
        is_there = found is not None and found.ino == ino
        return is_there if len(names) > 1 else not is_there


def check_name(name: bytes) -> None:
    """Raises NameTooLong."""
    if len(name) > NAME_MAX:
        raise NameTooLong


def require_live(ino: InodeId | None) -> None:
    """Raise ReadOnly if the inode belongs to a snapshot, before a change is queued or sent."""
    if ino is not None and is_in_snapshot(ino):
        raise ReadOnly("snapshots are read-only")


def require_same_side(source: InodeId, target: InodeId) -> None:
    """Raise CrossesSnapshot if only one of the inodes of a link or rename belongs to a snapshot."""
    if is_in_snapshot(source) != is_in_snapshot(target):
        raise CrossesSnapshot("files cannot be linked or moved between a snapshot and the live tree: copy them")
