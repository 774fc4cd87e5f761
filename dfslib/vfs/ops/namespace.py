"""Programs here make, remove and move names: the mount corrects what it knows, since the namenode tells only others."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from dfslib.errors import InvalidArgument, NameTooLong
from dfslib.model import NAME_MAX, Attr, InodeId
from dfslib.vfs.cache.dentries import Dentry, Name
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.tree import KnownTree
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.ops.lookup import Lookups
from dfslib.vfs.session.client import SessionClient
from dfslib.vfs.writeback.metadata import Completing
from dfslib.wire import session as wire

_RENAME_NOREPLACE: Final = 1
_RENAME_EXCHANGE: Final = 2


class ChangingNames:
    """The calls are those of `FileSystem`. `has_changed` is told before the namenode is asked."""

    def __init__(
        self, session: SessionClient, files: OpenFiles, tree: KnownTree, kernel: KernelCache,
        invalidations: Invalidations, lookups: Lookups, completing: Completing, has_changed: Callable[[], None],
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._tree = tree
        self._kernel = kernel
        self._names = kernel.names
        self._invalidations = invalidations
        self._lookups = lookups
        self._completing = completing
        self._has_changed = has_changed

    async def make(self, operation: wire.Create) -> Attr:
        check_name(operation.name)
        mark = self.making(operation.parent, operation.name)
        with self._tree.changing:
            attr = await self._lookups.ask(operation, mark)
        self.made(operation.parent, operation.name, attr.ino, mark)
        return attr

    def making(self, parent: InodeId, name: bytes) -> int:
        """This mount makes a name: where it leads is not known before that is done. Gives the mark from which on what
        is told of the directory is fresh."""
        mark = self._changing_names(parent)
        self._tree.name_changed(parent, name)
        return mark

    def made(self, parent: InodeId, name: bytes, ino: InodeId, mark: int) -> None:
        """The kernel is told where it leads."""
        self._lookups.made((parent, name), ino, mark)
        self._lookups.given(parent, name, ino, mark)

    def _changing_names(self, *directories: InodeId) -> int:
        """To be called before and after. Gives the mark from which on what is told of them is fresh."""
        self._has_changed()
        for directory in directories:
            self._invalidations.changed(directory)
        return self._invalidations.now()

    async def link(self, ino: InodeId, parent: InodeId, name: bytes) -> Attr:
        check_name(name)
        await self._files.before_changing(ino, None)
        self._files.states.names_changed_here()
        mark = self.making(parent, name)
        with self._tree.changing:
            attr = self._lookups.heard(await self._lookups.call(ino, wire.Link(ino, parent, name)), mark)
        self._invalidations.outdate_answers(ino)
        self.made(parent, name, ino, mark)
        return attr

    async def unlink(self, parent: InodeId, name: bytes) -> None:
        await self._change_names(wire.Unlink(parent, name), (parent, name))
        self._names.unlinked((parent, name))

    async def rmdir(self, parent: InodeId, name: bytes) -> None:
        (removed,) = await self._change_names(wire.Rmdir(parent, name), (parent, name))
        self._names.unlinked((parent, name))
        if removed is not None:
            self._tree.forget_names(removed)

    async def rename(self, parent: InodeId, name: bytes, new_parent: InodeId, new_name: bytes, flags: int) -> None:
        if flags & ~(_RENAME_NOREPLACE | _RENAME_EXCHANGE) or flags == _RENAME_NOREPLACE | _RENAME_EXCHANGE:
            raise InvalidArgument("only one of RENAME_NOREPLACE and RENAME_EXCHANGE")
        check_name(new_name)
        exchange = bool(flags & _RENAME_EXCHANGE)
        old, new = (parent, name), (new_parent, new_name)
        moves = {old: new, new: old} if exchange else {old: new}
        dentries = {source: self._names.dentry(source) for source in moves}
        began = self._invalidations.now()
        for source in moves:
            await self._files.before_renaming(*source)
        operation = wire.Rename(parent, name, new_parent, new_name, bool(flags & _RENAME_NOREPLACE), exchange)
        mark = self._invalidations.now()
        moved = {source: self._lookups.leads_to(source) for source in moves}
        await self._change_names(operation, old, new)
        is_unheard = self._invalidations.was_any_forgotten((directory for directory, _ in moves), mark)
        for source, target in moves.items():
            if (ino := moved[source]) is None or is_unheard or self._invalidations.name_has_changed(*source, mark):
                self._tree.forget()  # attributes of what was moved are others now, and nobody knows whose
            else:
                self._lookups.made(target, ino, mark)
        self._move_as_the_kernel(moves, dentries, began)

    def _move_as_the_kernel(self, moves: Mapping[Name, Name], dentries: Mapping[Name, Dentry], began: int) -> None:
        """The kernel moves the dentries that it had before it asked, even where it has been told otherwise since: of
        changes of others, or of this one, since it checks names without the directory's lock (fuse_dentry_revalidate).
        And others may have changed the new name before the answer was here. Where it is not sure that a new name leads
        to the right inode, all to which it may lead are suspect.

        `moves`: old names to new ones. `dentries`: of the old ones, at the mark `began`."""
        names = dict.fromkeys((*moves, *moves.values()))
        is_overtaken = any(self._invalidations.name_has_changed(*one, began) for one in names)
        led_to = {one: self._names.renamed(one) for one in names}
        for one in names:
            self._invalidations.renamed(*one)
        for source, target in moves.items():
            dentry = dentries[source]
            for ino in dentry.earlier:
                self._kernel.name_may_lead_to(*target, ino)
            if (moved := dentry.last or led_to[source]) is not None:
                self._names.learn(*target, moved)
            if is_overtaken or not dentry.is_sure or led_to[source] is None:
                self._kernel.name_is_old(*target)

    def where(self, names: Iterable[Name]) -> list[InodeId | None]:
        """Where each has led last; None where that is not known."""
        return [self._tree.find(*one) or self._names.find(*one) for one in names]

    async def _change_names(self, operation: wire.Operation, *names: Name) -> list[InodeId | None]:
        """Where the names have led, as far as that is known."""
        led_to = self.where(names)
        for one in names:
            if self._completing.lacks(*one) and (ino := self._tree.find(*one)) and (attr := self._tree.attr(ino)):
                self._completing.learn(*one, attr)
        self._files.states.names_changed_here()
        mark = self._changing_names(*{parent for parent, _ in names})
        for one in names:  # nothing is known of them until that is done
            self._tree.name_changed(*one)
        try:
            with self._tree.changing, self._names.moving(names, led_to):
                await self._files.untold.tell(led_to)  # what loses its name is kept for who is known to have it open
                answer = await self._session.call(operation)
        finally:
            # What was fetched meanwhile may be from before.
            self._files.states.names_changed_here()
            self._changing_names(*filter(None, led_to))
        assert isinstance(answer, wire.Done)
        self._lookups.learn(answer.directories, mark)
        if not isinstance(operation, wire.Rename):  # which does nothing to two names of one file
            self._lookups.removed(*names[0], mark)
        return led_to


def check_name(name: bytes) -> None:
    """Raises NameTooLong."""
    if len(name) > NAME_MAX:
        raise NameTooLong
