"""Describes WebDAV resources and their members."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dfslib.errors import NotFound
from dfslib.model import Attr, Entry, FileType, InodeId, format_etag
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.operations.by_path.locks import Locks, directories_above
from dfslib.namenode.operations.scope import Scope
from dfslib.security.modes import LIST, require
from dfslib.tree import keys, records
from dfslib.tree.exports import require_entries
from dfslib.tree.operations.operation import Query, user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.transactions.engine import ReadTxn, prefix_end
from dfslib.tree.tree_locks import TreeLock, has_locks
from dfslib.wire import webdav as wire

_MEMBERS_MAX: Final = 500
"""Members per answer, which take the namenode a few milliseconds."""
_PAGE_BYTES: Final = 512 << 10
"""An answer ends after this many bytes of properties and locks. With those of two resources, it fits in a frame."""
_INHERITED_MAX: Final = 128


def read_properties(txn: ReadTxn, ino: InodeId) -> dict[bytes, bytes]:
    prefix = keys.xattr(ino, wire.PROPERTY_XATTR)
    return {key[len(prefix) :]: value for key, value in txn.scan(prefix, prefix_end(prefix))}


class Describe(Query[wire.Described], frozen=True):
    """In an ancestor of the caller's `scope`, it shows only the members that lead there, and no properties or locks."""

    shows_ancestors = True

    place: ByPath
    call: wire.Describe
    scope: Scope
    locks: Locks

    def read(self, txn: ReadTxn) -> wire.Described:
        call, scope, location = self.call, self.scope, self.place.entry(txn)
        attr, names = location.attr, self.place.target.path.names
        assert attr is not None
        is_above, depth = scope.is_below(names), len(names)
        if is_above and not attr.is_dir:
            raise NotFound("the resource does not exist")
        any_locks = has_locks(txn)

        def describe(name: bytes, attr: Attr, depth: int, is_shown: bool) -> wire.Resource:
            properties = read_properties(txn, attr.ino) if call.with_properties and is_shown else {}
            locks = self._active(self.locks.on(txn, attr.ino), depth) if any_locks and is_shown else []
            etag = format_etag(attr) if attr.type is FileType.FILE else ""
            created_ns = attr.btime_ns or attr.mtime_ns
            return wire.Resource(
                name, attr.type, attr.size, attr.mtime_ns, created_ns, etag, attr.project, properties, locks
            )

        inherited = [
            lock
            for level, above in enumerate(directories_above(txn, location) if any_locks and not is_above else ())
            for lock in self._active(self.locks.on(txn, above), level)
            if lock.is_deep
        ]
        members: list[wire.Resource] = []
        size_bytes, more = 0, False
        for entry in self._entries(txn, attr, is_above):
            if more := len(members) == _MEMBERS_MAX or size_bytes > _PAGE_BYTES:
                break
            is_shown = not is_above or scope.contains((*names, entry.name))
            members.append(member := describe(entry.name, entry.attr, depth + 1, is_shown))
            if member.properties or member.locks:
                size_bytes += len(records.encode(member))
        shown = Bounds(txn, scope).shown(attr, user_of(txn)) if is_above else attr
        own = describe(location.name, shown, depth, not is_above)
        return wire.Described(own, inherited[-_INHERITED_MAX:], members, more, {})

    def _entries(self, txn: ReadTxn, attr: Attr, is_above: bool) -> Iterable[Entry]:
        if self.call.after is None or not attr.is_dir:
            return ()
        if is_above:
            leading = Bounds(txn, self.scope).ancestor_entries(attr.ino, user_of(txn)) or ()
            return [entry for entry in leading if entry.name > self.call.after]
        require(user_of(txn), attr, LIST)
        require_entries(txn, attr.ino)
        return records.scan_entries(txn, attr.ino, self.call.after)

    def _active(self, locks: Iterable[TreeLock], depth: int) -> list[wire.ActiveLock]:
        now_ns = self.locks.manager.now_ns()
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
