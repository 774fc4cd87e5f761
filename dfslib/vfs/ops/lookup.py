"""Names and attributes as the kernel is given them: from what the mount knows, or as the namenode tells."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, InvalidArgument, NotFound, Stale, Unavailable
from dfslib.model import NAME_MAX, Attr, Entry, FileType, InodeId
from dfslib.vfs.cache.dentries import Name, Way
from dfslib.vfs.cache.forget import Forgetting
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.open_directories import OpenDirectories
from dfslib.vfs.cache.read_leases import Leaves
from dfslib.vfs.cache.tree import KnownTree
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.vfs.ops.estale_retries import LOOK_S, Found, Retries
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

_KNOWN_ENTRIES: Final = 4096
"""Of a directory with more it takes too long to put them in order; they are asked for in pages."""
_LISTINGS: Final = 16
_FINDS_MAX: Final = 1000
"""A name that is replaced between its lookup and the open behind it is looked up again: never so often."""


class _Listing:
    """What a directory was said to have so far. `mark`, `seen`: from before it was asked for."""

    def __init__(self, mark: int, seen: int) -> None:
        self.mark = mark
        self.seen = seen
        self.names: list[bytes] = []

    @property
    def last(self) -> bytes:
        return self.names[-1] if self.names else b""


class Lookups:
    def __init__(
        self, session: SessionClient, files: OpenFiles, directories: OpenDirectories, tree: KnownTree,
        leaves: Leaves, invalidations: Invalidations, kernel: KernelCache, retries: Retries, forgetting: Forgetting,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._directories = directories
        self._tree = tree
        self._leaves = leaves
        self._invalidations = invalidations
        self._kernel = kernel
        self._names = kernel.names
        self._retries = retries
        self._forgetting = forgetting
        self._listings: dict[InodeId, _Listing] = {}
        """Of which more is to come."""
        self._targets: dict[InodeId, bytes] = {}
        """Of the symbolic links that the kernel knows. They never change, and one that is removed can still be read by
        whoever has found it."""
        self._specials: dict[InodeId, Attr] = {}
        """FIFOs, sockets and devices that the kernel knows. It does not tell that it has one open."""

    # What is known.

    def find_name(self, caller: Caller, parent: InodeId, name: bytes) -> Attr | None:
        """As `FileSystem.find_name`. Not for who comes the second time: what he finds is to be new. What is opened is
        looked at once more, when all is heard of that others did before."""
        ino = self._tree.find(parent, name)
        if ino is None or self._retries.must_ask(caller, (parent, name)) or (attr := self.find_attr(ino)) is None:
            return None
        self._give(attr)
        self._names.learn(parent, name, ino)
        return attr

    def is_missing(self, caller: Caller, parent: InodeId, name: bytes) -> bool:
        """As `FileSystem.is_missing`."""
        if len(name) > NAME_MAX or self._retries.must_ask(caller, (parent, name)) or not self._leaves.are_for(parent):
            return False
        completing = self._session.completing
        return self._tree.is_missing(parent, name) or (completing is not None and completing.is_missing(parent, name))

    def find_attr(self, ino: InodeId) -> Attr | None:
        """As `FileSystem.find_attr`."""
        if (known := self._files.states.known(ino)) is not None:
            return known
        if self._files.is_open(ino) or (attr := self._tree.attr(ino)) is None:
            return None
        return self._files.states.present(attr)

    def forget(self, ino: InodeId) -> None:
        """The kernel has."""
        self._kernel.forget(ino)
        self._targets.pop(ino, None)
        self._specials.pop(ino, None)
        self._forgetting.remembers_no_more(ino)

    # What is asked for.

    async def lookup(self, caller: Caller, parent: InodeId, name: bytes) -> Attr:
        """As `FileSystem.lookup`."""
        self._retries.resumed.looks_into(caller, parent)
        since_s = self._retries.since_s(caller, parent)
        for _ in range(_FINDS_MAX):
            mark = self._invalidations.now()
            try:
                return await self._find(caller, parent, name)
            except NotFound:
                is_missing = await self._is_missing_for(caller, parent, name, mark, since_s)
                if is_missing is None:
                    continue
                if not is_missing and self._retries.refuse(caller, parent, LOOK_S):
                    raise Stale from None
                self._retries.not_found(caller, (parent, name))
                raise
        raise Unavailable("the names above this one change each time that it is looked up")

    async def _is_missing_for(
        self, caller: Caller, parent: InodeId, name: bytes, mark: int, since_s: float
    ) -> bool | None:
        """As `_is_missing_by_all_ways`, of any directory: it may have been moved away, and another one with the name be
        in its place."""
        asked = self._retries.resumed.asked(caller)
        if self._retries.begins_again(caller) or not self._names.are_suspect(parent, since_s=since_s, asked=asked):
            return True
        if self._names.are_suspect(parent, asked=asked):
            return await self._is_missing_by_all_ways(parent, name, mark)
        # The suspicion has ended while the caller waited. Only a name that is there is worth a mkdir(2) that fails.
        for way in filter(None, self._names.ways_to(parent, since_s)):
            last, is_missing = await self._walk(way, name)
            if is_missing is False and last != (parent, name):
                return False
        return True

    async def _is_missing_by_all_ways(self, parent: InodeId, name: bytes, mark: int) -> bool | None:
        """Of a name that was not in a suspect directory behind the mark: whether ENOENT is right, whichever way the
        kernel came. Told ESTALE it comes again, but not in mkdir(2), link(2) and others that make names: programs would
        see it. None: the name is to be looked up again."""
        ways = self._names.ways_to(parent)
        if len(ways) == 1 and await self.leads_there(ways[0]):
            # Else it is not known which directory was in its place when this was asked.
            return None if any(self._invalidations.name_has_changed(*one, mark) for one, _ in ways[0]) else True
        for way in ways:
            last, is_missing = await self._walk(way, name)
            if not is_missing:
                return None if last == (parent, name) else False
        return bool(ways)  # a request to create the name by a stale path is refused then, and that is repeated

    async def _walk(self, way: Way, name: bytes) -> tuple[Name, bool | None]:
        """Down the way and on to the name, as far as there are directories: the last name asked for, and whether it is
        missing. None: the way is barred there, or leads to no directory."""
        (directory, _), _ = way[-1]
        for depth, step in enumerate((*(one for (_, one), _ in reversed(way)), name)):
            last = directory, step
            try:
                answer = await self._session.call(wire.Lookup(*last))
            except (AccessDenied, NotFound) as error:
                return last, True if isinstance(error, NotFound) else None
            assert isinstance(answer, wire.Attributes)
            if depth < len(way) and not answer.attr.is_dir:
                return last, None
            directory = answer.attr.ino
        return last, False

    async def leads_there(self, way: Way) -> bool:
        """Whether the names by which the kernel came to a directory lead there."""
        for (parent, name), ino in way:
            if self._tree.find(parent, name) != ino:
                asked, seen = self._invalidations.now(), self._tree.mark()
                try:
                    answer = await self._session.call(wire.Lookup(parent, name))
                except (AccessDenied, NotFound):
                    return False
                assert isinstance(answer, wire.Attributes)
                if answer.attr.ino != ino:
                    return False
                self._enter(parent, name, ino, asked, seen)
        return True

    async def _find(self, caller: Caller, parent: InodeId, name: bytes) -> Attr:
        """Where a name leads. For a caller that comes the second time the file is kept until then."""
        for _ in range(_FINDS_MAX):
            mark, seen = self._invalidations.now(), self._tree.mark()
            try:
                answer = await self._session.call(wire.Lookup(parent, name, file=True))
            except NotFound:
                if self._invalidations.may_keep_name(parent, name, mark):
                    self._tree.missing(parent, name, seen)
                raise
            if self._invalidations.names_are_forgotten(mark):
                continue  # the kernel would have to drop this name afterwards, and with it the mounts below it
            assert isinstance(answer, wire.Attributes)
            attr = self.heard(answer, mark)
            if self._invalidations.may_rely(mark) and not self._invalidations.has_changed(attr.ino, mark):
                self._leaves.looked_up(answer)
            handle: Handle | None = None
            if attr.type is FileType.FILE and self._retries.must_ask(caller, (parent, name)):
                try:
                    _, handle = await self._files.open(attr.ino, os.O_PATH, kill_privileges=False)
                except NotFound:
                    continue  # it has been replaced meanwhile
            self._retries.found(caller, (parent, name), Found(attr, handle))
            self._enter(parent, name, attr.ino, mark, seen)
            self.given(parent, name, attr.ino, mark)
            return attr
        raise Unavailable("a name leads elsewhere each time that it is looked up")

    async def entries(self, directory: InodeId, after: bytes, limit: int) -> tuple[list[Entry], bool]:
        """As directories.Fetch."""
        if not after and (known := self.known_entries(directory)) is not None:
            return known, False
        for _ in range(_FINDS_MAX):
            mark, seen = self._invalidations.now(), self._tree.mark()
            try:
                answer = await self._session.call(wire.ReadDirectory(directory, after, limit))
            except NotFound:  # removed while it was open: it is empty
                return [], False
            if not self._invalidations.names_are_forgotten(mark):  # as in `_find`
                break
        assert isinstance(answer, wire.Entries)
        found = []
        for entry in answer.entries:
            found.append(Entry(entry.name, self._told(entry.attr, mark)))
            self._enter(directory, entry.name, entry.attr.ino, mark, seen)
            self.given(directory, entry.name, entry.attr.ino, mark)
        self._note_listing(directory, after, answer, _Listing(mark, seen))
        return found, answer.more

    def known_entries(self, directory: InodeId) -> list[Entry] | None:
        """All of them, where nobody has to be asked."""
        names = self._tree.names(directory)
        if names is None or len(names) > _KNOWN_ENTRIES or not self._leaves.are_for(directory):
            return None
        found = [Entry(name, attr) for name, ino in sorted(names.items()) if (attr := self.find_attr(ino)) is not None]
        if len(found) < len(names):
            return None
        for entry in found:
            self._give(entry.attr)
            self._names.learn(directory, entry.name, entry.attr.ino)
        return found

    def _note_listing(self, directory: InodeId, after: bytes, page: wire.Entries, asked: _Listing) -> None:
        """Page by page, until all is told."""
        listing = asked if not after else self._listings.pop(directory, None)
        if listing is None or listing.last != after:
            return
        listing.names += [entry.name for entry in page.entries]
        if page.more:
            self._listings[directory] = listing
            if len(self._listings) > _LISTINGS:
                self._listings.pop(next(iter(self._listings)))
        elif self._invalidations.may_keep_listing(directory, listing.mark):
            self._tree.listed(directory, listing.names, listing.seen)

    async def files_behind(self, directory: InodeId, name: bytes, limit: int) -> wire.Entries:
        """As ahead.Fetch. The kernel is not given them."""
        mark, seen = self._invalidations.now(), self._tree.mark()
        answer = await self._session.call(wire.ReadDirectory(directory, name, limit, files=True))
        assert isinstance(answer, wire.Entries)
        self.learn([entry.attr for entry in answer.entries], mark)
        for entry in answer.entries:
            self._enter(directory, entry.name, entry.attr.ino, mark, seen)
        return answer

    async def getattr(self, caller: Caller, ino: InodeId) -> Attr:
        """As `FileSystem.getattr`."""
        if (known := self.find_attr(ino)) is not None:
            return known
        is_stale = self.staleness(caller, ino)
        try:
            return await self.ask(wire.GetAttr(ino), self._invalidations.now())
        except NotFound:
            removed = self._kernel.directories.as_removed(ino)
            if self._directories.have(ino):
                return removed or Attr(ino, FileType.DIRECTORY, 0o755, nlink=0)  # removed, and still open
            if (attr := self._retries.attr(caller, ino)) is not None:
                return replace(attr, nlink=0)  # it was there when the caller came by
            if (attr := await self._find_again(ino)) is not None:
                return attr
            if (attr := self._specials.get(ino)) is not None:
                return replace(attr, nlink=0)  # removed, and still open
            if is_stale():
                raise Stale from None
            if removed is not None:  # no name has led here: it is somebody's working directory
                return removed
            raise

    async def call(self, ino: InodeId, operation: wire.Operation) -> wire.Result:
        """The answer to what is asked of an inode by its number."""
        try:
            return await self._session.call(operation)
        except NotFound:
            if await self._find_again(ino) is None:
                raise
            return await self._session.call(operation)

    async def attribute(self, caller: Caller, ino: InodeId, operation: wire.Operation) -> wire.Result:
        """As `call`. Where others have given the inode's name to another one, the caller is to come again."""
        is_stale = self.staleness(caller, ino)
        try:
            return await self.call(ino, operation)
        except NotFound:
            if is_stale():
                raise Stale from None
            raise

    async def _find_again(self, ino: InodeId) -> Attr | None:
        """By the names by which the kernel came to it. From a mount for one directory the namenode takes no number
        without, and has forgotten them when it was started again. Where a file is mounted itself the kernel asks for
        none."""
        for parent, name in self._names.of(ino):
            mark = self._invalidations.now()
            with suppress(AccessDenied, NotFound):
                answer = await self._session.call(wire.Lookup(parent, name))
                assert isinstance(answer, wire.Attributes)
                if answer.attr.ino == ino:
                    return self._told(answer.attr, mark)
        return None

    async def readlink(self, caller: Caller, ino: InodeId) -> bytes:
        """As `FileSystem.readlink`."""
        if (target := self._targets.get(ino)) is not None:
            return target
        try:
            attr = await self.getattr(caller, ino)
        except NotFound:
            raise Stale from None  # a link is read by its name, which may lead to another one by now
        if attr.type is not FileType.SYMLINK:
            raise InvalidArgument("not a symbolic link")
        return attr.target

    async def ask(self, operation: wire.Operation, mark: int) -> Attr:
        """What the kernel is given for the attributes in the answer. `mark`: of the invalidations, taken before."""
        return self.heard(await self._session.call(operation), mark)

    def heard(self, answer: wire.Result, mark: int) -> Attr:
        """As `ask`, once it is answered."""
        assert isinstance(answer, wire.Attributes)
        self.learn(answer.directories, mark)
        return self._told(answer.attr, mark)

    def made(self, name: Name, ino: InodeId, mark: int) -> None:
        """This mount has made the name lead there, unless others have made it otherwise since."""
        if self._invalidations.may_keep_name(*name, mark):
            self._tree.enter(*name, ino)

    def leads_to(self, name: Name) -> InodeId | None:
        """None where that is not sure: the kernel may have kept a name that others have changed, and of a directory
        that it does not know no change may have been heard."""
        if (ino := self._tree.find(*name)) is not None:
            return ino
        ino = self._names.find(*name) if self._kernel.knows(name[0]) else None
        return None if ino is None or self._names.are_suspect(ino) else ino

    def removed(self, parent: InodeId, name: bytes, mark: int) -> None:
        """This mount has done so, asked after the mark was taken."""
        if self._invalidations.may_keep_name(parent, name, mark):
            self._tree.removed(parent, name)

    def staleness(self, caller: Caller, ino: InodeId) -> Callable[[], bool]:
        """To be had when a call comes, and called where the inode is not there: whether its name may lead elsewhere by
        now, so that the kernel is to look it up again."""
        names, since_s = self._names, self._retries.since_s(caller, ino)

        def is_stale() -> bool:
            may_lead_elsewhere = names.are_suspect(ino, since_s=since_s) or names.may_have_forgotten(ino, since_s)
            return may_lead_elsewhere and self._retries.refuse(caller, ino, LOOK_S)

        return is_stale

    # What is told.

    def learn(self, attrs: Sequence[Attr], mark: int) -> None:
        """Told in an answer that was asked for after the mark was taken."""
        for attr in attrs:
            self._kernel.directories.renew(attr)
            if self._invalidations.has_changed(attr.ino, mark):
                self._tree.changed(attr.ino)  # which of the two is the later one is not known
            else:
                self._tree.learn(attr)

    def given(self, parent: InodeId, name: bytes, ino: InodeId, mark: int) -> None:
        """The kernel is being given a name that was asked for after the mark was taken. Beside a rename of its own it
        only checks a name that it had, and takes none from the answer."""
        if self._invalidations.name_has_changed(parent, name, mark):
            self._names.learn(parent, name, ino)
            self._kernel.name_is_old(parent, name)
        elif not self._invalidations.was_renamed(parent, name, mark):
            self._names.learn(parent, name, ino)

    def _told(self, attr: Attr, mark: int) -> Attr:
        self._give(attr)
        self._files.states.learn(attr, mark)
        self.learn([attr], mark)
        if self._invalidations.others_have_changed(attr.ino, mark):
            self._kernel.attributes_are_old(attr.ino)
        return self._files.states.present(attr)

    def _give(self, attr: Attr) -> None:
        self._forgetting.is_given(attr.ino)
        if attr.type is FileType.SYMLINK:
            self._targets[attr.ino] = attr.target
        elif attr.is_dir:
            self._kernel.directories.give(attr)
        elif attr.type is not FileType.FILE:
            self._specials[attr.ino] = attr

    def _enter(self, parent: InodeId, name: bytes, ino: InodeId, mark: int, seen: int) -> None:
        """A name was asked for after the marks were taken, and leads there."""
        if self._invalidations.may_keep_name(parent, name, mark):
            self._tree.enter(parent, name, ino, seen)
