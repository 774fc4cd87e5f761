"""Describes WebDAV resources, and checks a write before its body is received."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from dfslib.errors import IsADirectory, NotFound
from dfslib.model import Attr, Entry, FileType, InodeId, format_etag
from dfslib.namenode.access.bounds import ancestor_entries
from dfslib.namenode.api.webdav.guards import Checks, get_parent, get_resource, is_within
from dfslib.namenode.operations.objects.places import Confined, Path, Place, locate, path_of
from dfslib.namenode.operations.objects.queries import Writable, find_writable
from dfslib.security.modes import LIST, SEARCH, WRITE, require
from dfslib.tree import keys, records
from dfslib.tree.exports import require_entries
from dfslib.tree.operations.operation import Query
from dfslib.tree.transactions.engine import ReadTxn, prefix_end
from dfslib.tree.tree_locks import TreeLock, has_locks
from dfslib.wire import webdav as wire
from dfslib.wire.objects import Name

_MEMBERS_MAX: Final = 500
"""Members per answer, which take the namenode a few milliseconds."""
_PAGE_BYTES: Final = 512 << 10
"""An answer ends after this many bytes of properties and locks. With those of two resources, it fits in a frame."""
_INHERITED_MAX: Final = 128


def read_properties(txn: ReadTxn, ino: InodeId) -> dict[bytes, bytes]:
    prefix = keys.xattr(ino, wire.PROPERTY_XATTR)
    return {key[len(prefix) :]: value for key, value in txn.scan(prefix, prefix_end(prefix))}


class Describe(Query[wire.Described], Confined, frozen=True):
    """In an ancestor of the caller's scope, it shows only the member that leads there, and no properties or locks."""

    call: wire.Describe
    checks: Checks

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        path, scope = path_of(txn, self.call.name), self.checks.who.path
        return [scope if is_within(scope, path) else path]

    def read(self, txn: ReadTxn) -> wire.Described:
        call, checks, scope = self.call, self.checks, self.checks.who.path
        place = checks.open(txn, call.name)
        attr, depth = get_resource(place), len(place.names)
        is_above = depth < len(scope)
        if is_above and not attr.is_dir:
            raise NotFound("the resource does not exist")
        any_locks = has_locks(txn)

        def describe(name: bytes, attr: Attr, depth: int) -> wire.Resource:
            is_shown = depth >= len(scope)
            properties = read_properties(txn, attr.ino) if call.with_properties and is_shown else {}
            locks = self._active(checks.locks_on(txn, attr.ino), depth) if any_locks and is_shown else []
            etag = format_etag(attr) if attr.type is FileType.FILE else ""
            created_ns = attr.btime_ns or attr.mtime_ns
            return wire.Resource(
                name, attr.type, attr.size, attr.mtime_ns, created_ns, etag, attr.project, properties, locks
            )

        inherited = [
            lock
            for level, above in enumerate(place.found[:-1] if any_locks and not is_above else ())
            for lock in self._active(checks.locks_on(txn, above.ino), level)
            if lock.is_deep
        ]
        members: list[wire.Resource] = []
        size_bytes, more = 0, False
        for entry in self._entries(txn, attr, is_above):
            if more := len(members) == _MEMBERS_MAX or size_bytes > _PAGE_BYTES:
                break
            members.append(member := describe(entry.name, entry.attr, depth + 1))
            if member.properties or member.locks:
                size_bytes += len(records.encode(member))
        own = describe(place.names[-1] if depth else b"", attr, depth)
        return wire.Described(own, inherited[-_INHERITED_MAX:], members, more, {})

    def _entries(self, txn: ReadTxn, attr: Attr, is_above: bool) -> Iterable[Entry]:
        who = self.checks.who
        if self.call.after is None or not attr.is_dir:
            return ()
        if is_above:
            return ancestor_entries(txn, who.path, attr.ino) or ()
        require(who.user, attr, LIST)
        require_entries(txn, attr.ino)
        return records.scan_entries(txn, attr.ino, self.call.after)

    def _active(self, locks: Iterable[TreeLock], depth: int) -> list[wire.ActiveLock]:
        now_ns = self.checks.now_ns()
        return [
            wire.ActiveLock(
                one.token,
                one.is_exclusive,
                one.is_deep,
                one.owner,
                max(1, -((now_ns - one.expires_ns) // 10**9)),
                depth,
            )
            for one in locks
        ]


def check_store(txn: ReadTxn, name: Name, checks: Checks) -> tuple[Place, Writable]:
    """Raise the errors of writing a file, except those that depend on its content."""
    place = locate(txn, name)
    if place.is_dir or (place.attr is not None and place.attr.is_dir):
        raise IsADirectory("a collection has no content: create one with MKCOL")
    get_parent(place)
    found = find_writable(txn, place)
    require(checks.who.user, place.found[-1], WRITE | SEARCH if found.is_new else WRITE)
    checks.require_writable(txn, checks.open(txn, name))
    return place, found


class PrepareStore(Query[Writable], Confined, frozen=True):
    name: Name
    checks: Checks

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, self.name)]

    def read(self, txn: ReadTxn) -> Writable:
        return check_store(txn, self.name, self.checks)[1]
