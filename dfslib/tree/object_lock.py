"""S3's object lock: the retention and the legal hold of a version, which are stored in its inode (`Attr.lock`).

No operation destroys a version by the way: one that replaces, deletes, renames or writes a file makes a new version,
and the old one keeps its content and its lock (object_versions.py). So few places have to refuse anything:

- `object_index.destroy`, through which every version ends, calls `require_unlocked`.
- The recorder of versions calls `require_same_object` for each locked inode that a transaction has written.
- A bucket must keep its name, its versioning and its object lock (buckets.py).

A retention ends when both the wall clock and the lock clock (lock_clock.py) say so. So a wrong clock cannot end it
more than a few seconds early.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, InvalidArgument, NotPermitted
from dfslib.model import REPLICATION_ALL, REPLICATION_DEFAULT, Attr, ObjectLock, RetentionMode
from dfslib.tree import keys, lock_clock, records
from dfslib.tree.descriptions import PARTS, derived_etag, describe
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.object_lock import LockConfiguration, NewLock, Retention

_LENGTH_MAX_NS: Final = 250 * 365 * 86400 * 10**9
"""The lock clock has 64 bits. Only the wall clock counts the rest of a longer retention."""
_SLACK_NS: Final = 4 * 10**9
"""The most by which the lock clock ends a short lock late. Without it, a client could not delete on the date itself."""
_COPYING_NS: Final = 60 * 10**9
"""How long after a file was written its times and attributes can still be set, as `cp -a` and rsync do."""
LIFTER: Final = "a key of root or of the bucket's owner that is not limited to the bucket"


def is_retained(txn: ReadTxn, lock: ObjectLock, now_ns: int = 0) -> bool:
    """Return whether a retention is in force. Without `now_ns`, the wall clock is as the lock clock last saw it."""
    date_us = lock.until_us if now_ns < lock.until_us * 1000 else 0
    return lock.mode is not None and lock_clock.read(txn).holds(lock.end_ns, date_us)


def is_locked(txn: ReadTxn, lock: ObjectLock | None) -> bool:
    return lock is not None and (bool(lock.has_hold) or is_retained(txn, lock))


def require_unlocked(txn: ReadTxn, file: Attr) -> None:
    """Raise NotPermitted if a version has a legal hold or is retained. A policy may allow a bypass: AccessDenied."""
    if (lock := file.lock) is None:
        return
    if lock.has_hold:
        raise NotPermitted("the version has a legal hold: remove that first")
    if is_retained(txn, lock):
        raise _refusal(lock, "deleted")


def _refusal(lock: ObjectLock, verb: str) -> NotPermitted | AccessDenied:
    if lock.mode is RetentionMode.COMPLIANCE:
        return NotPermitted(f"the version is retained in compliance mode, and cannot be {verb} before that ends")
    return AccessDenied(
        f"the version is retained in governance mode, and cannot be {verb}: that needs an S3 request with "
        f"x-amz-bypass-governance-retention and {LIFTER}"
    )


def release(txn: Txn, file: Attr, now_ns: int, *, may_bypass: bool) -> None:
    """Remove a retention that has ended or is bypassed, from a version that this transaction then destroys."""
    if (lock := file.lock) is None:
        return
    if (may_bypass and lock.mode is RetentionMode.GOVERNANCE) or not is_retained(txn, lock, now_ns):
        records.put_attr(txn, replace(file, lock=ObjectLock(has_hold=lock.has_hold)))


def require_future(retention: Retention | None, now_ns: int) -> None:
    if retention is not None and retention.until_us * 1000 <= now_ns:
        raise InvalidArgument("the date of a retention must be in the future")


def new_lock(txn: Txn, configuration: LockConfiguration, wanted: NewLock, now_ns: int) -> ObjectLock | None:
    """Return the lock of a new version, with the default of `configuration` unless a retention is `wanted`."""
    retention = wanted.retention
    if retention is None and configuration.mode is not None:
        retention = Retention(configuration.mode, (now_ns + configuration.length_ns) // 10**6 * 1000)
    if retention is None and wanted.has_hold is None:
        return None
    return with_retention(txn, ObjectLock(has_hold=wanted.has_hold), retention, now_ns, may_bypass=False)


def is_renewed(lock: ObjectLock, default: LockConfiguration, now_ns: int) -> bool:
    """Return whether a bucket's default locks a new version at least as strictly and as long as `lock` does."""
    return not lock.has_hold and lock.mode is default.mode and lock.until_us * 1000 <= now_ns + default.length_ns


def with_retention(txn: Txn, old: ObjectLock, new: Retention | None, now_ns: int, *, may_bypass: bool) -> ObjectLock:
    """Return a lock with another retention, or none. Raises as `require_unlocked` unless that only extends it."""
    end_ns = 0
    if is_retained(txn, old, now_ns):
        if new is not None and new.mode is old.mode and new.until_us >= old.until_us:
            end_ns = old.end_ns  # or a wall clock that is ahead would shorten it
        elif old.mode is RetentionMode.COMPLIANCE or not may_bypass:
            raise _refusal(old, "given an earlier date or another mode")
    if new is None:
        return ObjectLock(has_hold=old.has_hold)
    length_ns = max(0, min(new.until_us * 1000 - now_ns, _LENGTH_MAX_NS))
    is_strict = new.mode is RetentionMode.COMPLIANCE
    begun_ns = lock_clock.begin(txn, length_ns, now_ns, date_us=new.until_us, is_strict=is_strict)
    return ObjectLock(new.mode, new.until_us, max(end_ns, begun_ns - _SLACK_NS), old.has_hold)


def require_same_object(txn: Txn, old: Attr, new: Attr, now_ns: int) -> None:
    """Raise NotPermitted if a locked version has got another time, ETag or headers, or maybe fewer replicas.

    Its tags, owner and permissions can change, as in S3.
    """
    if not is_locked(txn, old.lock):
        return
    is_raised = new.replication == REPLICATION_ALL or (
        old.replication not in (REPLICATION_ALL, REPLICATION_DEFAULT) and new.replication > old.replication
    )
    if new.replication != old.replication and not is_raised:
        raise NotPermitted("the file is a locked S3 version, so its replication can only be raised")
    before, after, parts = describe(txn.initial, old), describe(txn, new), keys.xattr(old.ino, PARTS)
    if before.etag == derived_etag(old) and now_ns - old.version * 1000 < _COPYING_NS:
        return
    if (old.mtime_ns, before, txn.before(parts)) != (new.mtime_ns, replace(after, tags=before.tags), txn.get(parts)):
        raise NotPermitted("the file is a locked S3 version, so its time and its S3 metadata cannot change")


def has_only_gained_data(txn: Txn, old: Attr) -> bool:
    """Return whether a file still has every byte that it had before the transaction. Holes may have been filled."""
    prefix = keys.chunks(old.ino)
    pages = [key for key in txn.writes if key.startswith(prefix)]
    before, after = (
        {extent for page in map(read, pages) if page is not None for extent in records.decode_page(page)}
        for read in (txn.before, txn.get)
    )
    grown = {(one.offset, one.block, one.block_offset): one.length for one in after - before}
    is_kept = all(grown.get((one.offset, one.block, one.block_offset), 0) >= one.length for one in before - after)
    return is_kept and records.named_attr(txn, old.ino).size >= old.size
