"""Lists the keys of a bucket in S3's order, from any key on, in time that does not depend on the position.

S3 sorts whole keys, so the directory `a` sorts as `a/`: after `a.txt`, although its entry comes first. Each directory
is therefore held back until the first entry that sorts after it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from dfslib.errors import AccessDenied, InvalidArgument, NameTooLong, NoSuchBucket, NotADirectory, NotFound
from dfslib.model import NAME_MAX, PATH_MAX, Attr, FileType, InodeId, User
from dfslib.namenode.operations.by_path.object_access import ANYONE, is_publishable
from dfslib.security.modes import LIST, READ, may, require
from dfslib.tree import keys, records
from dfslib.tree.descriptions import derived_etag, describe, is_object
from dfslib.tree.exports import require_entries
from dfslib.tree.operations.operation import Query, user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.records import Dentry
from dfslib.tree.transactions.engine import ReadTxn, prefix_end
from dfslib.wire import objects as wire
from dfslib.wire.objects import Listed, Listing, key_after_prefix

EXAMINED_MAX: Final = 256
"""Entries per call: about 3 ms of the event loop, and at most 1 MiB of keys."""
RESTART_COST: Final = 4
"""Finding the key after a common prefix costs about as much as examining this many entries."""
_SLASH: Final = ord("/")

_Entries = Iterator[tuple[bytes, Dentry]]


class ListKeys(Query[Listing], frozen=True):
    """Return a page of keys and common prefixes. `place` is the deepest directory that holds them all.

    Symbolic links, special files and the contents of directories that the user may not list are left out. Raises
    NoSuchBucket, AccessDenied, Exported.
    """

    place: ByPath
    call: wire.ListKeys

    def read(self, txn: ReadTxn) -> Listing:
        try:
            top = self.place.attr(txn)
        except NoSuchBucket:
            raise
        except (InvalidArgument, NameTooLong, NotFound, NotADirectory):  # no key has such a prefix
            return Listing([], None)
        return _list(txn, top, self.call) if top.is_dir else Listing([], None)


def _list(txn: ReadTxn, top: Attr, call: wire.ListKeys) -> Listing:
    prefix, delimiter, directory, user = call.name.key, call.delimiter, call.name.directory, user_of(txn)
    require(user, top, LIST)
    require_entries(txn, top.ino)
    found: list[Listed] = []
    start, budget = max(call.start, prefix), EXAMINED_MAX
    while start.startswith(prefix):
        for key, dentry in walk(txn, top.ino, directory.key, start, is_deep=delimiter != b"/"):
            if not key.startswith(prefix):
                return Listing(found, None)
            if len(found) == call.limit or budget <= 0:
                return Listing(found, key)
            budget -= 1
            cut = key.find(delimiter, len(prefix)) if delimiter else -1
            if cut >= 0 and delimiter == b"/":  # a directory, which the walk does not enter
                has_keys, cost = _has_keys(txn, dentry.ino)
                found += [Listed(key)] if has_keys else []
                budget -= cost
            elif (listed := describe_entry(txn, key, dentry, user)) is None:
                continue
            elif cut < 0:
                found.append(listed)
            else:
                found.append(Listed(key[: cut + len(delimiter)]))
                start, budget = key_after_prefix(found[-1].key), budget - RESTART_COST - key.count(b"/")
                break
        else:
            break
    return Listing(found, None)


def _has_keys(txn: ReadTxn, top: InodeId) -> tuple[bool, int]:
    """Return whether a directory is or holds anything but empty prefixes, and how many of those were examined.

    If the user may not look, or if there are too many, it counts as holding keys. Private objects do not count for
    an unsigned request.
    """
    levels, examined, is_unsigned = [iter([Dentry(top, FileType.DIRECTORY)])], 0, user_of(txn) == ANYONE
    with suppress(AccessDenied):
        while levels and examined < EXAMINED_MAX:
            if (dentry := next(levels[-1], None)) is None:
                levels.pop()
                continue
            is_hidden = is_unsigned and not is_publishable(txn, attr := records.named_attr(txn, dentry.ino))
            if is_hidden and not (attr.is_dir and may(ANYONE, attr, READ)):  # a private marker may have public keys
                examined += 1
                continue
            if dentry.type is not FileType.DIRECTORY or txn.get(keys.export(dentry.ino)) is not None:
                break
            if not is_hidden and is_object(txn, records.named_attr(txn, dentry.ino)):
                break
            levels.append(entry for _, entry in records.scan_dentries(txn, dentry.ino))
            examined += 1
    return bool(levels), examined


def describe_entry(txn: ReadTxn, key: bytes, dentry: Dentry, user: User | None) -> Listed | None:
    """Return what a listing shows of an entry, or None if it is no object that the user may see."""
    attr = records.named_attr(txn, dentry.ino)
    if (attr.is_dir and not may(user, attr, LIST)) or not is_object(txn, attr):
        return None
    if user == ANYONE and not is_publishable(txn, attr):  # the name of a private object is private too
        return None
    etag = describe(txn, attr).etag if may(user, attr, READ) else derived_etag(attr)  # an MD5 reveals content
    return Listed(key, etag, 0 if attr.is_dir else attr.size, attr.mtime_ns)


def walk(txn: ReadTxn, top: InodeId, top_key: bytes, start: bytes, *, is_deep: bool) -> _Entries:
    """Yield the key and entry of the directory `top` and of what is below it, in order, from the key `start` on.

    `start` begins with `top_key`. A directory precedes its contents, which are included only with `is_deep`.
    """
    if top_key and start == top_key:
        yield top_key, Dentry(top, FileType.DIRECTORY)
    open_directories = [_entries(txn, top, top_key, start[len(top_key) :])]
    while open_directories:
        if (entry := next(open_directories[-1], None)) is None:
            open_directories.pop()
            continue
        key, dentry = entry
        if key >= start:
            yield entry
        if is_deep and dentry.type is FileType.DIRECTORY and len(key) < PATH_MAX:
            rest = start[len(key) :] if start.startswith(key) else b""
            open_directories.append(_entries(txn, dentry.ino, key, rest))


def _entries(txn: ReadTxn, directory: InodeId, directory_key: bytes, start: bytes) -> _Entries:
    """Yield a directory's entries that sort at or after the relative key `start`, or that contain it."""
    with suppress(AccessDenied):
        first = keys.dentry(directory, start[: NAME_MAX + 1])
        entries = txn.scan(first, prefix_end(keys.dentries(directory)))
        held = list(_directories_before(txn, directory, start))  # the last one sorts first
        for entry_key, value in entries:
            name, dentry = keys.name_of(entry_key), records.decode_dentry(value)
            while held and held[-1][0] < name:
                key, earlier = held.pop()
                yield directory_key + key, earlier
            if dentry.type is FileType.DIRECTORY:
                held.append((name + b"/", dentry))
            else:
                yield directory_key + name, dentry
        for key, earlier in reversed(held):
            yield directory_key + key, earlier


def _directories_before(txn: ReadTxn, directory: InodeId, start: bytes) -> _Entries:
    """Yield the subdirectories whose names sort before `start`, although they have keys that do not."""
    for length, following in enumerate(start[: NAME_MAX + 1]):
        if length and following <= _SLASH:
            dentry = records.get_stored_dentry(txn, directory, start[:length])
            if dentry is not None and dentry.type is FileType.DIRECTORY:
                yield start[:length] + b"/", dentry
        if following == _SLASH:
            return
