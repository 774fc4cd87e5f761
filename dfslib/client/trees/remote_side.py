"""The source or destination tree of a copy, in DFS."""

from __future__ import annotations

import errno
import hashlib
import os
import posixpath
import stat
from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec

from dfslib.client import remote_paths
from dfslib.client.bodies import Body, Sent
from dfslib.client.content import RemoteContent
from dfslib.client.operations import AttributeChange, Operations, file_request, name_before, query
from dfslib.client.results import FileInfo, info_of_attr
from dfslib.client.transport import Transport
from dfslib.client.trees.sides import ListedInfo, Side, Status, Xattrs, changed, is_portable
from dfslib.model import CAPABILITY_XATTR, FIRST_EXPORT_INODE, SNAPSHOTS, TYPE_BITS, FileType
from dfslib.security.acl import ACL_XATTRS
from dfslib.wire import routes
from dfslib.wire.trees import CONTENT_TYPE, PATH_SEPARATOR, Action, Batch, Change, DataRanges, Listed, Metadata, Scan
from dfslib.wire.undecodable import UNDECODABLE

_TYPES: Final = {bits: kind for kind, bits in TYPE_BITS.items()}
_PAGE_GROWTH: Final = 8
"""A request costs about as much as this many entries. After a lookup, pages start at this size and grow by it."""
_PAGE_MAX: Final = 1000
_QUERY_BYTES: Final = 3000
"""The encoded paths of one request. With the rest of the URL, they fit the 8 KiB that servers and proxies accept."""


def type_of(found: Status) -> FileType:
    return _TYPES[stat.S_IFMT(found.st_mode)]


class RemoteSide:
    """File operations on a source or destination tree of a copy that is in DFS.

    With `lists_xattrs`, extended attributes are fetched together with listings.
    """

    def __init__(self, transport: Transport, top: str, *, lists_xattrs: bool = False) -> None:
        self.operations: Final = Operations(transport)
        self.top = top
        self._prefix = top.rstrip("/") + "/"
        self._lists_xattrs = lists_xattrs
        self._read_ahead: dict[bytes, list[Listed]] = {}
        self._lost: set[int] = set()
        self._page_entries = _PAGE_MAX
        self._expected: OrderedDict[str, Collection[str]] = OrderedDict()
        self._looked_up: dict[bytes, list[Listed]] = {}

    def at(self, top: str) -> RemoteSide:
        """Return another tree of the same cluster."""
        return RemoteSide(self.operations.transport, top, lists_xattrs=self._lists_xattrs)

    def place(self, path: str) -> str:
        return self._prefix + path if path else self.top

    def status(self, path: str, *, follow: bool = False) -> Status | None:
        try:
            return self.operations.attributes(self.place(path), follow=follow)
        except FileNotFoundError:
            return None

    def entries(self, path: str) -> dict[str, Status]:
        found: dict[str, Status]
        try:
            found = {os.fsdecode(one.name): _status_of(one) for one in self._scan(os.fsencode(path))}
        except OSError as error:
            # Exports, and the ancestors of a token's directory, only have plain listings.
            if error.errno not in (errno.EXDEV, errno.EACCES):
                raise
            found = {entry.name: entry.info for entry in self.operations.entries(self.place(path))}
        for name in found:
            try:
                remote_paths.check_local_name(os.fsencode(name))
            except ValueError as error:  # a name from the server must not escape the destination's root
                raise OSError(errno.EINVAL, str(error), self.place(path)) from error
        return found

    def _scan(self, path: bytes) -> list[Listed]:
        if (known := self._read_ahead.pop(path, None)) is not None:
            return known
        found: list[Listed] = []
        while True:
            page = self._page(path, found[-1].name if found else None, self._page_entries)
            self._page_entries = min(self._page_entries * _PAGE_GROWTH, _PAGE_MAX)
            found += page.entries
            if not page.more or not page.entries:
                self._read_ahead = page.following
                return found

    def expect_lookups(self, names: Mapping[str, Collection[str]]) -> None:
        """Announce the lookups of a walk, by directory and in order, so that one request serves many."""
        snapshots = os.fsdecode(SNAPSHOTS)
        self._expected = OrderedDict(one for one in names.items() if one[1] and snapshots not in one[1])

    def _look_ahead(self, first: str) -> None:
        """Make the expected lookups from the directory `first` on, as many as fit a request."""
        while next(iter(self._expected)) != first:
            self._expected.popitem(last=False)
        wanted: list[bytes] = []
        size = 0
        while self._expected:
            directory, names = next(iter(self._expected.items()))
            paths = [os.fsencode(posixpath.join(directory, name)) for name in names]
            if (size := size + len(query(only=PATH_SEPARATOR.join(paths)))) > _QUERY_BYTES:
                break
            wanted += paths
            del self._expected[directory]
        if wanted:
            self._looked_up = self._get(
                query(only=PATH_SEPARATOR.join(wanted), xattrs=self._lists_xattrs), self.top
            ).following

    def lookup(self, path: str, names: Collection[str]) -> dict[str, Status] | None:
        """Fetch short pages of the listing that start at the wanted names, and longer ones if these are close."""
        self._page_entries = limit = _PAGE_GROWTH
        if self._expected.get(path) == names:
            self._look_ahead(path)
        if (known := self._looked_up.pop(os.fsencode(path), None)) is not None:
            return {name: _status_of(one) for one in known if (name := os.fsdecode(one.name)) in names}
        # Always send a request, which fails if the directory has become unreadable. No entry is named ".".
        wanted = sorted(map(os.fsencode, names or ["."]), reverse=True)
        found: dict[str, Status] = {}
        while wanted:
            try:
                page = self._page(os.fsencode(path), name_before(wanted[-1]), limit if len(wanted) > 1 else 1)
            except OSError as error:
                if error.errno not in (errno.EXDEV, errno.EACCES):
                    raise
                return None
            listed, count = {one.name: one for one in page.entries}, len(wanted)
            while wanted and not (page.more and page.entries and wanted[-1] > page.entries[-1].name):
                if (entry := listed.get(wanted.pop())) is not None:
                    found[os.fsdecode(entry.name)] = _status_of(entry)
            if len(wanted) == count:  # the page ended before the name at which it should have started
                return None
            limit = min((count - len(wanted)) * _PAGE_GROWTH, _PAGE_MAX)
        return found

    def _page(self, path: bytes, after: bytes | None, limit: int) -> Scan:
        text = query(below=path or None, after=after, xattrs=self._lists_xattrs, limit=limit < _PAGE_MAX and limit)
        return self._get(text, self.place(os.fsdecode(path)))

    def _get(self, text: str, place: str) -> Scan:
        answer = self.operations.transport.send(file_request("GET", self.top, text, routes.TREE, filename=place))
        try:
            scan = msgspec.msgpack.decode(answer.data, type=Scan)
        except UNDECODABLE as error:
            raise OSError(errno.EIO, f"the namenode sent an invalid listing: {error}", place) from error
        self._lost.update(scan.lost or ())
        return scan

    def apply(self, changes: list[Change], source: RemoteSide | None = None) -> int:
        """Apply a batch of changes to the tree in one atomic transaction.

        Return the number of entries whose owner or group could not be set. Raises OSError(EXDEV) if a change is in an
        export.
        """
        text = "" if source is None else query(source=remote_paths.absolute(source.top))
        body, headers = Body(msgspec.msgpack.encode(Batch(changes))), {"Content-Type": CONTENT_TYPE}
        place = self.place(os.fsdecode(changes[-1].path))
        request = file_request("POST", self.top, text, routes.TREE, body=body, headers=headers, filename=place)
        return int(self.operations.transport.send(request).headers.get(routes.HEADER_OWNERS_DROPPED, 0))

    def target(self, path: str, found: Status) -> str:
        return (
            found if isinstance(found, FileInfo) else self.operations.attributes(self.place(path), follow=False)
        ).target

    def is_lost(self, path: str, found: Status) -> bool:
        if path or not (stat.S_ISREG(found.st_mode) and found.st_size) or found.st_ino >= FIRST_EXPORT_INODE:
            return found.st_ino in self._lost
        request = file_request("GET", self.top, query(start=found.st_size, lost=True), routes.RANGES)
        return bool(self.operations.transport.call(request, DataRanges).lost)

    def may_have_lost_files(self) -> bool:
        """Whether the cluster has an unreachable datanode, or a block without replicas."""
        return self._page(b"", None, 1).lost is not None

    def digest(self, path: str, moved: Sent) -> str:
        digest = hashlib.blake2b()
        for piece in RemoteContent(self.operations.transport, self.place(path)).pieces():
            digest.update(piece)
            moved(len(piece))
        return digest.hexdigest()

    def xattrs(self, path: str, found: Status) -> Xattrs:
        if isinstance(found, ListedInfo) and found.xattrs is not None:
            return {name: value for name, value in found.xattrs.items() if is_portable(name)}
        if stat.S_ISLNK(found.st_mode):  # the request would follow it
            return {}
        named = self.operations.extended_attributes(self.place(path))
        return {os.fsencode(name): value for name, value in named.items() if is_portable(os.fsencode(name))}

    def may_set_xattr(self, name: bytes) -> bool:
        return True

    def same_time(self, mtime_ns: int, found: Status) -> bool:
        return mtime_ns == found.st_mtime_ns

    def make_directory(self, path: str, mode: int, *, parents: bool = False) -> None:
        self.operations.make_directory(self.place(path), mode=mode, parents=parents, is_copied=True)

    def make_node(self, path: str, like: Status, target: str) -> None:
        if stat.S_ISLNK(like.st_mode):
            self._replace(path, lambda place: self.operations.symlink(target, place))
            return
        parent, name = posixpath.split(self.place(path))
        change = Change(Action.MAKE, os.fsencode(name), type_of(like), Metadata(mode=0o600), rdev=like.st_rdev)
        RemoteSide(self.operations.transport, parent or "/").apply([change])

    def link(self, file: str, path: str) -> None:
        self._replace(path, lambda place: self.operations.link(self.place(file), place))

    def _replace(self, path: str, make: Callable[[str], object]) -> None:
        place = self.place(path)
        try:
            make(place)
        except FileExistsError:
            if self.operations.attributes(place, follow=False).is_dir:
                raise
            self.operations.delete(place)
            make(place)

    def rename(self, path: str, new_path: str) -> None:
        self.operations.rename(self.place(path), self.place(new_path))

    def set_metadata(self, path: str, metadata: Metadata, *, is_link: bool = False) -> bool:
        place, mode = self.place(path), None if is_link else metadata.mode
        if is_link and metadata.xattrs and path:  # the requests below would follow the link
            self.apply([Change(Action.SET, os.fsencode(path), FileType.SYMLINK, Metadata(xattrs=metadata.xattrs))])
        elif metadata.xattrs and not is_link:
            if mode is not None and not mode & stat.S_IWUSR:  # xattr(7) requires write permission
                self._set(place, AttributeChange(mode=mode & 0o777 | stat.S_IWUSR), is_link)
            for name, value in metadata.xattrs_in_order():
                if value is None:
                    self._remove_xattr(place, name)
                elif name != CAPABILITY_XATTR:
                    self.operations.set_extended_attribute(place, os.fsdecode(name), value)
        try:
            self._set(place, AttributeChange(mode, metadata.uid, metadata.gid, mtime_ns=metadata.mtime_ns), is_link)
        except PermissionError:
            if metadata.uid is None:
                raise
            mode = mode and mode & ~(stat.S_ISUID | stat.S_ISGID)
            self._set(place, AttributeChange(mode, mtime_ns=metadata.mtime_ns), is_link)
            return False
        if not is_link and (capability := (metadata.xattrs or {}).get(CAPABILITY_XATTR)):  # a new owner would drop it
            self.operations.set_extended_attribute(place, os.fsdecode(CAPABILITY_XATTR), capability)
        return True

    def _remove_xattr(self, place: str, name: bytes) -> None:
        try:
            self.operations.remove_extended_attribute(place, os.fsdecode(name))
        except OSError as error:
            if name not in ACL_XATTRS or error.errno != errno.ENOTSUP:  # an exported file has no ACL to remove
                raise

    def _set(self, place: str, change: AttributeChange, is_link: bool) -> None:
        if change != AttributeChange():
            self.operations.set_attributes(place, change, follow=not is_link, is_copied=True)

    def remove(self, path: str, found: Status) -> None:
        place = self.place(path)
        is_empty_directory = stat.S_ISDIR(found.st_mode)
        etag = found.etag if isinstance(found, FileInfo) else ""
        if not etag and self.operations.attributes(place, follow=False).is_dir != is_empty_directory:
            raise changed(place)
        try:
            self.operations.delete(place, if_match=etag)
        except FileExistsError as error:
            raise changed(place) from error

    def make_durable(self, path: str, found: Status) -> None:
        """Do nothing: in DFS, every acknowledged change is already durable."""


def in_one_cluster(a: Side, b: Side) -> bool:
    """Whether both trees are reached through one client, so that inode numbers compare and copies share blocks."""
    return isinstance(a, RemoteSide) and isinstance(b, RemoteSide) and a.operations.transport is b.operations.transport


def _status_of(entry: Listed) -> FileInfo:
    info = info_of_attr(entry.attr)
    if entry.xattrs is None and not entry.attr.is_team:
        return info
    fields: Sequence[object] = msgspec.structs.astuple(info)
    return ListedInfo(*fields, entry.xattrs, entry.attr.is_team)  # type: ignore[arg-type,call-arg]
