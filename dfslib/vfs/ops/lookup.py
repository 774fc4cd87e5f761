"""Lookups, listings and attributes for the kernel, from the caches or from the namenode."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, InvalidArgument, NotFound, Stale, Unavailable
from dfslib.model import NAME_MAX, Attr, Entry, FileType, InodeId
from dfslib.vfs.cache.dentries import Name, Walk
from dfslib.vfs.cache.forget import ForgetQueue
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.open_directories import OpenDirectories
from dfslib.vfs.cache.read_leases import ReadLeases
from dfslib.vfs.cache.tree import TreeCache
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.vfs.ops.estale_retries import LOOK_S, Found, Retries
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

_KNOWN_ENTRIES: Final = 4096
"""Sorting a larger cached directory takes too long, so it is requested in pages."""
_LISTINGS: Final = 16
_FINDS_MAX: Final = 1000
"""The limit of attempts for a name that keeps being replaced between its lookup and the following open."""


class _Listing:
    """The names of a listing received so far. `mark` and `seen` were taken before its first request."""

    def __init__(self, mark: int, seen: int) -> None:
        self.mark = mark
        self.seen = seen
        self.names: list[bytes] = []

    @property
    def last(self) -> bytes:
        return self.names[-1] if self.names else b""


class Lookups:
    def __init__(
        self, session: SessionClient, files: OpenFiles, directories: OpenDirectories, tree: TreeCache,
        leases: ReadLeases, invalidations: Invalidations, kernel: KernelCache, retries: Retries,
        forgetting: ForgetQueue,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._directories = directories
        self._tree = tree
        self._leases = leases
        self._invalidations = invalidations
        self._kernel = kernel
        self._names = kernel.names
        self._retries = retries
        self._forgets = forgetting
        self._listings: dict[InodeId, _Listing] = {}
        """The listings that have more pages to come."""
        self._targets: dict[InodeId, bytes] = {}
        """The targets of the symbolic links that the kernel holds. They never change, and a removed link stays readable
        for a program that has already found it.
        """
        self._specials: dict[InodeId, Attr] = {}
        """The FIFOs, sockets and devices that the kernel holds. It does not report opening them."""

    # Answers from the caches.

    def find_name(self, caller: Caller, parent: InodeId, name: bytes) -> Attr | None:
        """See `FileSystem.find_name`. An ESTALE retry needs fresh names, so it never uses the cache.

        An open checks its path again once all earlier invalidations have arrived.
        """
        ino = self._tree.find(parent, name)
        if ino is None or self._retries.must_ask(caller, (parent, name)) or (attr := self.find_attr(ino)) is None:
            return None
        self._record_for_kernel(attr)
        self._names.learn(parent, name, ino)
        return attr

    def is_missing(self, caller: Caller, parent: InodeId, name: bytes) -> bool:
        """See `FileSystem.is_missing`."""
        if len(name) > NAME_MAX or self._retries.must_ask(caller, (parent, name)) or not self._leases.cover(parent):
            return False
        writeback = self._session.writeback
        return self._tree.is_missing(parent, name) or (writeback is not None and writeback.is_missing(parent, name))

    def find_attr(self, ino: InodeId) -> Attr | None:
        """See `FileSystem.find_attr`."""
        if (known := self._files.states.known(ino)) is not None:
            return known
        if self._files.is_open(ino) or (attr := self._tree.attr(ino)) is None:
            return None
        return self._files.states.present(attr)

    def forget(self, ino: InodeId) -> None:
        """Drop an inode that the kernel has forgotten."""
        self._kernel.forget(ino)
        self._targets.pop(ino, None)
        self._specials.pop(ino, None)
        self._forgets.add(ino)

    # Requests to the namenode.

    async def lookup(self, caller: Caller, parent: InodeId, name: bytes) -> Attr:
        """See `FileSystem.lookup`."""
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
        raise Unavailable("cannot look up the name: its parent directories keep being renamed")

    async def _is_missing_for(
        self, caller: Caller, parent: InodeId, name: bytes, mark: int, since_s: float
    ) -> bool | None:
        """Like `_is_missing_on_all_walks`, for any directory.

        It may have been moved away and replaced by another that has the name.
        """
        asked = self._retries.resumed.asked(caller)
        if self._retries.begins_again(caller) or not self._names.may_be_stale(parent, since_s=since_s, asked=asked):
            return True
        if self._names.may_be_stale(parent, asked=asked):
            return await self._is_missing_on_all_walks(parent, name, mark)
        # The path was possibly stale only while the caller waited. ESTALE can make a mkdir(2) fail, so risk it only if
        # the name exists.
        for walk in filter(None, self._names.walks_to(parent, since_s)):
            last, is_missing = await self._walk(walk, name)
            if is_missing is False and last != (parent, name):
                return False
        return True

    async def _is_missing_on_all_walks(self, parent: InodeId, name: bytes, mark: int) -> bool | None:
        """Return whether ENOENT is correct on every path by which the kernel may have reached a possibly stale
        directory.

        The name was missing in a lookup requested at `mark`. None means that it must be looked up again. ESTALE is
        avoided if possible, because the kernel does not retry it in mkdir(2), link(2) and other calls that create
        names.
        """
        walks = self._names.walks_to(parent)
        if len(walks) == 1 and await self.leads_there(walks[0]):
            # If a name has changed since, it is unknown which directory the path led to during the lookup.
            return None if any(self._invalidations.name_has_changed(*one, mark) for one, _ in walks[0]) else True
        for walk in walks:
            last, is_missing = await self._walk(walk, name)
            if not is_missing:
                return None if last == (parent, name) else False
        return bool(walks)  # a request to create the name by a stale path is refused then, and that is repeated

    async def _walk(self, walk: Walk, name: bytes) -> tuple[Name, bool | None]:
        """Look up a path and then `name`, as far as there are directories.

        Return the last name tried and whether it is missing, or None for that if access is denied or it is not a
        directory.
        """
        (directory, _), _ = walk[-1]
        for depth, step in enumerate((*(one for (_, one), _ in reversed(walk)), name)):
            last = directory, step
            try:
                answer = await self._session.call(wire.Lookup(*last))
            except (AccessDenied, NotFound) as error:
                return last, True if isinstance(error, NotFound) else None
            assert isinstance(answer, wire.Attributes)
            if depth < len(walk) and not answer.attr.is_dir:
                return last, None
            directory = answer.attr.ino
        return last, False

    async def leads_there(self, walk: Walk) -> bool:
        """Return whether the kernel's path to a directory still leads to it."""
        for (parent, name), ino in walk:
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
        """Look up a name at the namenode. For an ESTALE retry, hold the file open until the retry arrives."""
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
            attr = self.accept_reply(answer, mark)
            if self._invalidations.may_rely(mark) and not self._invalidations.has_changed(attr.ino, mark):
                self._leases.looked_up(answer)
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
        raise Unavailable("cannot look up the name: it keeps being replaced")

    async def entries(self, directory: InodeId, after: bytes, limit: int) -> tuple[list[Entry], bool]:
        """Implements `open_directories.Fetch`."""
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
            found.append(Entry(entry.name, self._accept(entry.attr, mark)))
            self._enter(directory, entry.name, entry.attr.ino, mark, seen)
            self.given(directory, entry.name, entry.attr.ino, mark)
        self._note_listing(directory, after, answer, _Listing(mark, seen))
        return found, answer.more

    def known_entries(self, directory: InodeId) -> list[Entry] | None:
        """Return the directory's complete listing, if it is cached."""
        names = self._tree.names(directory)
        if names is None or len(names) > _KNOWN_ENTRIES or not self._leases.cover(directory):
            return None
        found = [Entry(name, attr) for name, ino in sorted(names.items()) if (attr := self.find_attr(ino)) is not None]
        if len(found) < len(names):
            return None
        for entry in found:
            self._record_for_kernel(entry.attr)
            self._names.learn(directory, entry.name, entry.attr.ino)
        return found

    def _note_listing(self, directory: InodeId, after: bytes, page: wire.Entries, asked: _Listing) -> None:
        """Collect a listing page by page, and mark it as complete in the cache after the last."""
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

    async def files_after(self, directory: InodeId, name: bytes, limit: int) -> wire.Entries:
        """Implements `prefetch.Fetch`. The entries are cached but not returned to the kernel."""
        mark, seen = self._invalidations.now(), self._tree.mark()
        answer = await self._session.call(wire.ReadDirectory(directory, name, limit, files=True))
        assert isinstance(answer, wire.Entries)
        self.learn([entry.attr for entry in answer.entries], mark)
        for entry in answer.entries:
            self._enter(directory, entry.name, entry.attr.ino, mark, seen)
        return answer

    async def getattr(self, caller: Caller, ino: InodeId) -> Attr:
        """See `FileSystem.getattr`."""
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
                return replace(attr, nlink=0)  # it existed when the caller looked it up
            if (attr := await self._find_again(ino)) is not None:
                return attr
            if (attr := self._specials.get(ino)) is not None:
                return replace(attr, nlink=0)  # removed, and still open
            if is_stale():
                raise Stale from None
            if removed is not None:  # no name has led here, so it is a working directory
                return removed
            raise

    async def resolve(self, ino: InodeId) -> Attr:
        """See `FileSystem.resolve`."""
        attr = await self.ask(wire.Resolve(ino), self._invalidations.now())
        if not attr.nlink and not self._files.is_open(ino):
            self._forgets.add(ino)
            raise NotFound
        return attr

    async def call(self, ino: InodeId, operation: wire.Operation) -> wire.Result:
        """Send a request about an inode. On NotFound, look the inode up by name and retry once."""
        try:
            return await self._session.call(operation)
        except NotFound:
            if await self._find_again(ino) is None:
                raise
            return await self._session.call(operation)

    async def attribute(self, caller: Caller, ino: InodeId, operation: wire.Operation) -> wire.Result:
        """Like `call`, but raise Stale if another client may have given the inode's name to another file."""
        is_stale = self.staleness(caller, ino)
        try:
            return await self.call(ino, operation)
        except NotFound:
            if is_stale():
                raise Stale from None
            raise

    async def _find_again(self, ino: InodeId) -> Attr | None:
        """Look an inode up again by the kernel's names for it.

        The namenode accepts an inode number from a path-scoped mount only after a lookup, and forgets those when it
        restarts. The kernel makes no lookup for a file that is itself a mount point.
        """
        for parent, name in self._names.of(ino):
            mark = self._invalidations.now()
            with suppress(AccessDenied, NotFound):
                answer = await self._session.call(wire.Lookup(parent, name))
                assert isinstance(answer, wire.Attributes)
                if answer.attr.ino == ino:
                    return self._accept(answer.attr, mark)
        return None

    async def readlink(self, caller: Caller, ino: InodeId) -> bytes:
        """See `FileSystem.readlink`."""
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
        """Send a request and return its attributes for the kernel. `mark` must be taken before the call."""
        return self.accept_reply(await self._session.call(operation), mark)

    def accept_reply(self, answer: wire.Result, mark: int) -> Attr:
        """Cache a reply that was requested at `mark`, and return its attributes for the kernel."""
        assert isinstance(answer, wire.Attributes)
        self.learn(answer.directories, mark)
        return self._accept(answer.attr, mark)

    def made(self, name: Name, ino: InodeId, mark: int) -> None:
        """Cache a name that this mount has created, unless another client has changed it since `mark`."""
        if self._invalidations.may_keep_name(*name, mark):
            self._tree.enter(*name, ino)

    def leads_to(self, name: Name) -> InodeId | None:
        """Return the name's inode, or None if that is uncertain.

        The kernel may hold a name that has changed, and invalidations may not arrive for a directory that it has
        forgotten.
        """
        if (ino := self._tree.find(*name)) is not None:
            return ino
        ino = self._names.find(*name) if self._kernel.knows(name[0]) else None
        return None if ino is None or self._names.may_be_stale(ino) else ino

    def removed(self, parent: InodeId, name: bytes, mark: int) -> None:
        """Record that this mount has removed a name, by a request made at `mark`."""
        if self._invalidations.may_keep_name(parent, name, mark):
            self._tree.removed(parent, name)

    def staleness(self, caller: Caller, ino: InodeId) -> Callable[[], bool]:
        """Return a check to run if the inode turns out to be gone. Call this when the call arrives.

        The check returns whether its path may be stale, in which case the caller must raise Stale.
        """
        names, since_s = self._names, self._retries.since_s(caller, ino)

        def is_stale() -> bool:
            may_lead_elsewhere = names.may_be_stale(ino, since_s=since_s) or names.may_have_forgotten(ino, since_s)
            return may_lead_elsewhere and self._retries.refuse(caller, ino, LOOK_S)

        return is_stale

    # Caching replies.

    def learn(self, attrs: Sequence[Attr], mark: int) -> None:
        """Cache attributes from a reply that was requested at `mark`."""
        for attr in attrs:
            self._kernel.directories.renew(attr)
            if self._invalidations.has_changed(attr.ino, mark):
                self._tree.changed(attr.ino)  # the order of the reply and the change is unknown
            else:
                self._tree.learn(attr)

    def given(self, parent: InodeId, name: bytes, ino: InodeId, mark: int) -> None:
        """Record a name, requested at `mark`, that is being returned to the kernel.

        During its own rename of that name, the kernel only revalidates its dentry and takes none from the reply.
        """
        if self._invalidations.name_has_changed(parent, name, mark):
            self._names.learn(parent, name, ino)
            self._kernel.name_is_old(parent, name)
        elif not self._invalidations.was_renamed(parent, name, mark):
            self._names.learn(parent, name, ino)

    def _accept(self, attr: Attr, mark: int) -> Attr:
        self._record_for_kernel(attr)
        self._files.states.learn(attr, mark)
        self.learn([attr], mark)
        if self._invalidations.others_have_changed(attr.ino, mark):
            self._kernel.attributes_are_old(attr.ino)
        return self._files.states.present(attr)

    def _record_for_kernel(self, attr: Attr) -> None:
        self._forgets.keep(attr.ino)
        if attr.type is FileType.SYMLINK:
            self._targets[attr.ino] = attr.target
        elif attr.is_dir:
            self._kernel.directories.give(attr)
        elif attr.type is not FileType.FILE:
            self._specials[attr.ino] = attr

    def _enter(self, parent: InodeId, name: bytes, ino: InodeId, mark: int, seen: int) -> None:
        """Cache a name from a reply that was requested at `mark` and `seen`, unless it has changed since."""
        if self._invalidations.may_keep_name(parent, name, mark):
            self._tree.enter(parent, name, ino, seen)
