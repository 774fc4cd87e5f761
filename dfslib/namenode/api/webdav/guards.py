"""Checks a WebDAV request's preconditions (RFC 4918, 10.4), and the locks on what it changes (7)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from dfslib.errors import AccessDenied, ConditionFailed, Exported, NotADirectory, NotFound, WouldBlock
from dfslib.model import Attr, FileType, InodeId, format_etag
from dfslib.namenode.operations.objects.places import Path, Place, locate, path_of
from dfslib.namenode.operations.principal import Principal
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.tree_locks import TreeLock, below, scan_locks
from dfslib.wire import webdav as wire
from dfslib.wire.conditions import Conditions, validators
from dfslib.wire.objects import Name

MountLocks = Callable[[InodeId | None, bool], Collection[InodeId]]
"""`LockWaits.locked`."""


class LockedOnMount(WouldBlock):
    """A program on a mount has a conflicting lock on the file `ino`."""

    ino = InodeId(0)


def resource_at(place: Place) -> Attr | None:
    """Return the file or directory at a place. Clients do not see other types."""
    attr = place.attr
    return attr if attr is not None and (attr.is_dir or (attr.type is FileType.FILE and not place.is_dir)) else None


def get_resource(place: Place) -> Attr:
    if (attr := resource_at(place)) is None:
        raise NotFound("the resource does not exist")
    return attr


def get_parent(place: Place) -> Attr:
    """Return the directory of a place other than the root. Raises NotADirectory if there is none."""
    depth = len(place.names) - 1
    if len(place.found) <= depth or not place.found[depth].is_dir:
        raise NotADirectory("the parent collection does not exist")
    return place.found[depth]


def is_within(path: Sequence[bytes], top: Sequence[bytes]) -> bool:
    return tuple(path[: len(top)]) == tuple(top)


class Checks(NamedTuple):
    """The checks of one request. Locks count as gone from the time `now_ns` at which they expire."""

    who: Principal
    guard: wire.Guard
    mount_locks: MountLocks
    now_ns: Callable[[], int]

    def open(self, txn: ReadTxn, name: Name) -> Place:
        """Resolve the request's own resource, and check the preconditions. Raises ConditionFailed."""
        place = locate(txn, name)
        attr = resource_at(place)
        Conditions(*self.guard.headers).require(None if attr is None else validators(attr))
        if self.guard.clauses and not any(self._holds(txn, clause) for clause in self.guard.clauses):
            raise ConditionFailed("no condition of the If header holds")
        return place

    def locks_on(self, txn: ReadTxn, ino: InodeId | None) -> list[TreeLock]:
        now_ns = self.now_ns()
        return [lock for lock in scan_locks(txn, ino) if lock.expires_ns > now_ns]

    def covering(self, txn: ReadTxn, place: Place, depth: int | None = None) -> list[TreeLock]:
        """Return the locks that cover a place, which need not exist, or its ancestor with `depth` components."""
        depth = len(place.names) if depth is None else depth
        return [
            lock
            for level, attr in enumerate(place.found[: depth + 1])
            for lock in self.locks_on(txn, attr.ino)
            if lock.is_deep or level == depth
        ]

    def locks_below(self, txn: ReadTxn, attr: Attr) -> list[TreeLock]:
        locks = self.locks_on(txn, None) if attr.is_dir else []
        inside = below(txn, attr.ino, {lock.ino for lock in locks})
        return [lock for lock in locks if lock.ino in inside]

    def is_submitted(self, lock: TreeLock) -> bool:
        """Return whether the request may use a lock. Its token is not enough, because others can discover that."""
        return lock.token in self.guard.tokens and lock.holder == self.who.token

    def require_writable(self, txn: ReadTxn, place: Place) -> None:
        """Raise WouldBlock if a lock forbids changing the resource at a place, or creating one there."""
        if place.attr is None:
            self._require_one(self.covering(txn, place, len(place.names) - 1))
        else:
            self._require_one(self.covering(txn, place))
            self.require_free_on_mounts(txn, place.attr, is_deep=False)

    def require_removable(self, txn: ReadTxn, place: Place, attr: Attr) -> list[TreeLock]:
        """Raise WouldBlock if a lock forbids removing a name. Return the locks on and below it, which end with it."""
        self._require_one(self.covering(txn, place, len(place.names) - 1))
        self._require_one(self.covering(txn, place))
        inside = self.locks_below(txn, attr)
        unlocked = {lock.ino for lock in inside if self.is_submitted(lock)}
        self._require_one([lock for lock in inside if lock.ino not in unlocked])
        self.require_free_on_mounts(txn, attr, is_deep=True)
        return [*self.locks_on(txn, attr.ino), *inside]

    def require_free_on_mounts(self, txn: ReadTxn, attr: Attr, *, is_deep: bool, write: bool = True) -> None:
        if not attr.is_dir:
            locked = self.mount_locks(attr.ino, write)
        else:
            locked = below(txn, attr.ino, self.mount_locks(None, write)) if is_deep else ()
        for ino in locked:
            error = LockedOnMount("a program on a mount has locked the file, or one in the collection")
            error.ino = ino
            raise error

    def _require_one(self, locks: Sequence[TreeLock]) -> None:
        """Require one of the locks, and each exclusive one. A rename on a mount can put a file under two of those."""
        missing = [lock for lock in locks if not self.is_submitted(lock)]
        if missing and (len(missing) == len(locks) or any(lock.is_exclusive for lock in missing)):
            raise WouldBlock("the resource is locked, and the request does not have the lock's token")

    def _holds(self, txn: ReadTxn, clause: wire.Clause) -> bool:
        etag, tokens = self._state(txn, clause.name, self.who.path)
        return all(
            (one.value == etag if one.is_etag else one.value in tokens) != one.is_negated for one in clause.terms
        )

    def _state(self, txn: ReadTxn, name: Name | None, scope: Path) -> tuple[str | None, set[str]]:
        """Return a resource's ETag and lock tokens. One that the client cannot reach has none."""
        if name is None or not is_within(path_of(txn, name), scope):
            return None, set()
        try:
            place = locate(txn, name)
        except (AccessDenied, Exported):
            return None, set()
        locks, attr = self.covering(txn, place), resource_at(place)
        if place.attr is None:  # clients submit the parent's lock with an untagged list when they add a member
            locks += self.covering(txn, place, len(place.names) - 1)
        return None if attr is None or attr.is_dir else format_etag(attr), {lock.token for lock in locks}
