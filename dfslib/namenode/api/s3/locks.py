"""The changes of a version's retention and legal hold (tree/object_lock.py)."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from dfslib.errors import AccessDenied
from dfslib.model import ObjectLock
from dfslib.namenode.operations.by_path.changes import PathOperation
from dfslib.namenode.operations.by_path.versioned import may_lift_locks, require_lockable, versioned_key
from dfslib.namenode.operations.principal import Principal
from dfslib.security.modes import WRITE, require
from dfslib.tree import object_index, records, versions
from dfslib.tree.object_lock import LIFTER, require_future, with_retention
from dfslib.tree.operations.operation import Done, unrestricted, user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.object_lock import Retention


class SetRetention(PathOperation, frozen=True):
    """Set or remove a retention. `bypasser` is the client, if it has asked to bypass governance mode."""

    action = "set-retention"

    retention: Retention | None
    bypasser: Principal | None

    def run(self, txn: Txn, now_ns: int) -> Done:
        require_future(self.retention, now_ns)
        may_bypass = self.bypasser is not None and may_lift_locks(txn, self.place.target, self.bypasser)
        return _change_lock(
            txn, self.place, lambda old: with_retention(txn, old, self.retention, now_ns, may_bypass=may_bypass)
        )


class SetHold(PathOperation, frozen=True):
    action = "set-legal-hold"

    has_hold: bool
    who: Principal

    def run(self, txn: Txn, now_ns: int) -> Done:
        def change(old: ObjectLock) -> ObjectLock:
            if old.has_hold and not self.has_hold and not may_lift_locks(txn, self.place.target, self.who):
                raise AccessDenied(f"removing a legal hold needs {LIFTER}")
            return replace(old, has_hold=self.has_hold)

        return _change_lock(txn, self.place, change)


def _change_lock(txn: Txn, place: ByPath, change: Callable[[ObjectLock], ObjectLock]) -> Done:
    """Change the lock of a version. It then has an entry in its bucket's index, and is no draft."""
    require_lockable(txn, place.target)
    file, key, whole = place.attr(txn), versioned_key(txn, place.target), unrestricted(txn)
    if (user := user_of(txn)) is not None and user.uid != file.uid:
        require(user, file, WRITE)
    assert key is not None
    if file.nlink:
        entry = object_index.current(whole, key, file)
    else:
        found = object_index.at(whole, key, versions.get(whole, file.ino).entry_ns)
        assert found is not None
        entry = found
    records.put_attr(whole, file := replace(file, lock=change(file.lock or ObjectLock())))
    object_index.put(whole, key, replace(entry, is_draft=False))
    return Done(file, version_id=entry.id)
