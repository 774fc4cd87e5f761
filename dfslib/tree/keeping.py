"""Makes versions (versions.py) of what a transaction removes, replaces or truncates to nothing.

The functions that remove names call this module, so no operation can forget it. It acts only while the namenode has set
a `Keeper` for the transaction. A mount that applies an operation to its own cache has none, and the version is made
when the operation is flushed.

Each new version thins those of its name, so a name's history is bounded at every commit. A record repeats the
directories above it, so nothing is kept in a directory whose path is too long for any request to restore it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import PATH_MAX, ROOT, Attr, FileType, InodeId
from dfslib.tree import content, keys, projects, records, versions
from dfslib.tree.descriptions import carry_description
from dfslib.tree.object_index import ObjectKey
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.versions import Ancestor, Author, Reason, Version
from dfslib.wire.object_lock import NewLock
from dfslib.wire.objects import Original

TEMPORARY_NS: Final = 10 * 10**9
"""A file that is removed on a mount at a younger age is a temporary file, and is not kept."""
LATEST: Final = 20
"""A name keeps this many of its latest versions, and the oldest of each day (UTC)."""
_TRUNCATED_NAMES_MAX: Final = 16
"""A truncation does not say which hard link was used, so it is recorded under up to this many."""
_DAY_NS: Final = 24 * 3600 * 10**9
_NO_HEIR: Final = InodeId(0)


class Removal(msgspec.Struct, frozen=True, gc=False):
    """Why an entry is removed, which decides what is kept of it.

    `uid` is that of the calling process on a mount. Without `is_thinned`, the name's earlier versions all stay. Without
    `is_kept`, no version is made, and those inside a directory pass to its copy `heir`, if there is one.
    """

    reason: Reason = Reason.DELETED
    uid: int | None = None
    is_thinned: bool = True
    is_kept: bool = True
    heir: InodeId = _NO_HEIR


DELETE: Final = Removal()
REPLACE: Final = Removal(Reason.REPLACED)
DISCARD: Final = Removal(is_kept=False)


class Keeper(msgspec.Struct):
    """The context in which one run of a client's transaction makes versions.

    `txn` has no permission checks. `now_ns` is the namenode's time. `is_on` says whether versions are kept at all.
    """

    txn: Txn
    author: Author
    now_ns: int
    is_mount: bool
    is_on: Callable[[Txn], bool]
    names: dict[InodeId, bytes] = {}
    """The names of directories that have been looked up. They may have changed since."""
    stamp: int | None = None
    """`versions.age_clock`, once versions are known to be on."""
    uid: int | None = None
    """That of the process on a mount that has last removed or emptied a file."""
    emptied: set[InodeId] = set()
    """The files that have been truncated to nothing. This and the following are for object_versions.py."""
    recorded: set[ObjectKey] = set()
    """The keys whose versions the operation has updated itself."""
    original: Original | None = None
    """The id and time of the version that the operation imports."""
    lock: NewLock | None = None
    """The retention and the legal hold that the request wants for the version that it makes."""


KEEPER: Final[ContextVar[Keeper | None]] = ContextVar("keeper", default=None)
"""Set for the duration of an operation's `run`."""


def get_keeper() -> Keeper:
    """Return the keeper of the running operation, which must have come through the namenode's `Service`."""
    keeper = KEEPER.get()
    assert keeper is not None
    return keeper


def keep_entry(parent: InodeId, name: bytes, attr: Attr, now_ns: int, how: Removal) -> None:
    """Keep a file or an empty directory that is losing this name. Call it while the inode still exists.

    `now_ns` is the time of the operation, which for a mount's write-back is by the mount's clock.
    """
    if (keeper := KEEPER.get()) is None:
        return
    txn, keeper.uid = keeper.txn, how.uid
    is_kept = how.is_kept
    if is_kept and keeper.is_mount and -TEMPORARY_NS < now_ns - attr.btime_ns < TEMPORARY_NS:
        if attr.type is FileType.DIRECTORY:
            is_kept = versions.has_versions(txn, attr.ino)
        else:  # the first test saves a scan for a file that has not been renamed since its last write
            is_kept = attr.ctime_ns != attr.mtime_ns and _has_replaced(txn, parent, name, attr)
        if not is_kept:
            return
    if not (is_kept and _keep(keeper, parent, name, attr, how)) and attr.is_dir:
        versions.abandon(txn, attr.ino, how.heir)


def keep_tree(parent: InodeId, name: bytes, attr: Attr, how: Removal) -> None:
    """Keep a directory that is being detached. `Reaping` then keeps its entries."""
    if (keeper := KEEPER.get()) is not None and (
        how.heir or (how.is_kept and _keep(keeper, parent, name, attr, how, is_recursive=True))
    ):
        records.put_state(keeper.txn, keys.reaped(attr.ino), how.heir)


def truncate(txn: Txn, ino: InodeId, size: int, now_ns: int, uid: int | None = None) -> Attr:
    """Truncate a file as `content.truncate` does. If nothing is left, a new inode keeps the content as a version."""
    if not size and (keeper := KEEPER.get()) is not None:
        file, keeper.uid = records.get_attr(txn, ino), uid
        keeper.emptied.add(ino)
        is_temporary = keeper.is_mount and -TEMPORARY_NS < now_ns - file.btime_ns < TEMPORARY_NS
        if file.type is FileType.FILE and file.size and not (is_temporary and file.ctime_ns == file.mtime_ns):
            places = list(islice(records.scan_names(keeper.txn, ino), min(file.nlink, _TRUNCATED_NAMES_MAX)))
            if places and (not is_temporary or _has_replaced(keeper.txn, *places[0], file)):
                _keep_content(keeper, places, file, Removal(Reason.TRUNCATED, uid))
    return content.truncate(txn, ino, size, now_ns)


def _has_replaced(txn: ReadTxn, parent: InodeId, name: bytes, file: Attr) -> bool:
    """Return whether a new file has taken over the name of a kept one. It is then a saved document, not temporary."""
    last = next(versions.scan_name(txn, parent, name), None)
    return last is not None and last.reason is not Reason.DELETED and last.time_ns > file.btime_ns - TEMPORARY_NS


def _keep(
    keeper: Keeper, parent: InodeId, name: bytes, attr: Attr, how: Removal, *, is_recursive: bool = False
) -> bool:
    """Make a version, and return whether it was made."""
    if (made := _draft(keeper, parent, name, attr, how, is_recursive)) is not None:
        _add(keeper.txn, made, how.is_thinned)
    return made is not None


def _keep_content(keeper: Keeper, places: Sequence[tuple[InodeId, bytes]], file: Attr, how: Removal) -> None:
    """Keep a copy of a file under its first name. The versions of its other names are hard links to that."""
    copy = None
    for made in filter(None, (_draft(keeper, *place, file, how, False) for place in places)):
        if copy is None:
            copy = sealed_copy(keeper.txn, keeper.txn, file, made.parent)
            _add(keeper.txn, replace(made, id=copy.ino, attr=copy, truncated=file.ino), is_thinned=True)
        else:
            _add(keeper.txn, replace(made, attr=replace(copy, nlink=file.nlink)), is_thinned=True)


def _draft(
    keeper: Keeper, parent: InodeId, name: bytes, attr: Attr, how: Removal, is_recursive: bool
) -> Version | None:
    """Return a version for `_add`, or None if versions are off or the directory has no path."""
    txn = keeper.txn
    if keeper.stamp is None and keeper.is_on(txn):
        keeper.stamp = versions.age_clock(txn, keeper.now_ns)
    if (stamp := keeper.stamp) is None or (ancestors := _ancestors(keeper, parent)) is None:
        return None
    author = keeper.author if how.uid is None else replace(keeper.author, uid=how.uid)
    return Version(attr.ino, name, keeper.now_ns, how.reason, author, attr, ancestors, 0, stamp, (), is_recursive)


def describe_removed(keeper: Keeper, parent: InodeId, name: bytes, attr: Attr, reason: Reason, time_ns: int) -> Version:
    """Return a version for an entry that the transaction has changed, with the directories as they were before."""
    before = keeper.txn.initial
    ancestors: list[Ancestor] = []
    while not ancestors or ancestors[-1].ino != ROOT:
        above = records.named_attr(before, parent)
        parent, its_name = next(records.scan_names(before, parent), (ROOT, b""))
        ancestors.append(Ancestor(above.ino, its_name, above.mode, above.uid, above.gid, above.acl))
    author = keeper.author if keeper.uid is None else replace(keeper.author, uid=keeper.uid)
    rank = versions.NO_DATA if attr.is_dir else _rank(time_ns - attr.btime_ns)
    xattrs = tuple(_scan_xattrs(before, attr.ino)) if attr.is_dir else ()
    return Version(attr.ino, name, time_ns, reason, author, attr, tuple(reversed(ancestors)), rank, 0, xattrs)


def _rank(lifetime_ns: int) -> int:
    return (max(0, lifetime_ns) // 10**9).bit_length()


def _add(txn: Txn, version: Version, is_thinned: bool) -> None:
    """Complete a version's id, time, rank and extended attributes, store it, and thin the versions of its name."""
    attr, prefix = version.attr, keys.versions_of(version.parent, version.name)
    earlier = list(islice(txn.scan(prefix, prefix[:-1] + b"\1"), LATEST + 1 if is_thinned else 1))
    time_ns, born_ns = version.time_ns, attr.btime_ns
    if earlier:
        last = versions.decode(earlier[0][1])
        time_ns = max(time_ns, last.time_ns + 1)
        if last.attr.btime_ns == born_ns:  # a replacement inherits the birth time, and a truncation keeps it
            born_ns = last.time_ns
    if attr.type is not FileType.FILE:
        quota = projects.limits_of(txn, attr.ino) if attr.project == attr.ino else None
        xattrs = tuple(_scan_xattrs(txn, attr.ino))
        version = replace(version, time_ns=time_ns, rank=versions.NO_DATA, xattrs=xattrs, quota=quota)
    else:
        version = replace(version, time_ns=time_ns, rank=_rank(time_ns - born_ns))
    if attr.nlink > 1 and attr.type is not FileType.DIRECTORY:
        link = replace(attr, ino=records.next_inode(txn))
        xattrs = tuple(carry_description(dict(_scan_xattrs(txn, attr.ino)), attr, link).items())
        version = replace(version, id=link.ino, rank=versions.NO_DATA, xattrs=xattrs)
    versions.add(txn, version)
    if len(earlier) > LATEST:
        (key, data), (older_key, _) = earlier[-2:]
        is_same_day = keys.version_time(key) // _DAY_NS == keys.version_time(older_key) // _DAY_NS
        if is_same_day and not (thinned := versions.decode(data)).bucket:
            versions.drop(txn, thinned)


def _scan_xattrs(txn: ReadTxn, ino: InodeId) -> list[tuple[bytes, bytes]]:
    prefix = keys.xattrs(ino)
    return [(key[len(prefix) :], bytes(value)) for key, value in txn.scan(prefix, prefix_end(prefix))]


def copy_content(txn: Txn, source: ReadTxn, file: Attr, copy: Attr) -> None:
    """Give a new inode the extents and extended attributes that `file` has in the state `source`."""
    content.write_extents(txn, copy.ino, content.read_extents(source, file.ino))
    for name, value in carry_description(dict(_scan_xattrs(source, file.ino)), file, copy).items():
        txn.put(keys.xattr(copy.ino, name), value)


def sealed_copy(txn: Txn, source: ReadTxn, file: Attr, parent: InodeId) -> Attr:
    """Store a sealed copy of `file` as it is in the state `source`. Return its attributes as if it had one name."""
    copy = replace(file, ino=records.next_inode(txn), nlink=1)
    copy_content(txn, source, file, copy)
    records.add_totals(txn, files=1, bytes=copy.allocated)
    versions.seal(txn, [replace(copy, nlink=0, parent=parent)])
    return copy


def _ancestors(keeper: Keeper, ino: InodeId) -> tuple[Ancestor, ...] | None:
    """Return the directories from the root down to `ino`, or None if it has no path of a usable length."""
    txn, names = keeper.txn, keeper.names
    found: list[Ancestor] = []
    length = 0
    while length < PATH_MAX:
        attr = records.named_attr(txn, ino)
        name = b"" if ino == ROOT else names.get(ino)
        if name is None or (name and txn.get(keys.name(ino, attr.parent, name)) is None):
            if (place := next(records.scan_names(txn, ino), None)) is None:
                top = versions.find(txn, ino)
                return None if top is None else (*_inside(top), *reversed(found))
            name = names[ino] = place[1]
        found.append(Ancestor(ino, name, attr.mode, attr.uid, attr.gid, attr.acl))
        if ino == ROOT:
            return tuple(reversed(found))
        ino, length = attr.parent, length + len(name) + 1
    return None


def _inside(directory: Version) -> tuple[Ancestor, ...]:
    """Return the ancestors of the entries of a removed directory."""
    attr = directory.attr
    return *directory.ancestors, Ancestor(attr.ino, directory.name, attr.mode, attr.uid, attr.gid, attr.acl)


class Reaping:
    """Treats the entries of a detached directory as `keep_tree` has treated the top of its tree."""

    def __init__(self, txn: Txn, ino: InodeId) -> None:
        self._txn = txn
        self._ino = ino
        state = txn.get(keys.reaped(ino))
        self._heir = _NO_HEIR if state is None else msgspec.msgpack.decode(state, type=InodeId)
        version = None if state is None else versions.find(txn, ino)
        self._version = version if version is not None and len(version.path) < PATH_MAX else None

    def keep(self, name: bytes, attr: Attr) -> None:
        """Call this before an entry is removed."""
        txn, top = self._txn, self._version
        if top is not None:
            entry = replace(top, id=attr.ino, name=name, reason=Reason.DELETED, attr=attr, xattrs=())
            _add(txn, replace(entry, ancestors=_inside(top), heir=_NO_HEIR), is_thinned=True)
            if attr.is_dir:
                records.put_state(txn, keys.reaped(attr.ino))
        elif self._heir and attr.is_dir:
            copy = records.get_dentry(txn, self._heir, name)
            if copy is not None and copy.type is FileType.DIRECTORY:
                records.put_state(txn, keys.reaped(attr.ino), copy.ino)

    def finish(self) -> None:
        """Call this when the directory is empty."""
        self._txn.delete(keys.reaped(self._ino))
        if self._version is None:
            versions.abandon(self._txn, self._ino, self._heir)
