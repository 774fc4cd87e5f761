"""S3 buckets. A bucket is a directory in /buckets, or any directory that is linked to a bucket name.

Links and settings refer to inodes, so they follow a rename, and a directory that takes over a name inherits neither.
Removing a directory leaves its keys behind. Readers ignore them, and a restore of the directory takes them over.
They are deleted when their table is full.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.errors import AccessDenied, BucketState, Exists, InvalidArgument, NotPermitted
from dfslib.model import ROOT, Attr, FileType, InodeId, User
from dfslib.tree import keys, lifecycle_queue, object_index, records
from dfslib.tree.attrs import AttrChange, set_attrs
from dfslib.tree.create import DEFAULT_DIRECTORY, NewInode, create
from dfslib.tree.lookup import is_in_tree, path_of
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.wire.bucket_config import NO_CONFIG, BucketConfig, PublicAccessBlock, Versioning
from dfslib.wire.buckets import is_bucket_name

BUCKETS: Final = b"buckets"
"""The directory in the root whose subdirectories are buckets."""
KEYS_MAX: Final = 10_000
"""The most links, and the most buckets with settings. Adding one visits all the others in one transaction."""
ALL_MEMBERS: Final = 0
"""No user has this id."""


class Bucket(NamedTuple):
    """A bucket and its directory. `path` holds the directory's components from the root."""

    name: str
    attr: Attr
    path: tuple[bytes, ...]
    is_linked: bool


class Grantor(msgspec.Struct, frozen=True, array_like=True):
    """The client that has opened a bucket to others, who then act with its rights: a member, a uid, or else root."""

    account: int = 0
    user: User | None = None


class BoundPolicy(msgspec.Struct, frozen=True, array_like=True):
    """What a policy's text meant when it was set: its bucket's name, and the ids of the users and keys that it names.

    The users in `closed_to`, which may hold ALL_MEMBERS, can use the bucket only through S3.
    """

    bucket: str
    grantor: Grantor
    accounts: dict[str, int]
    keys: dict[str, str]
    closed_to: tuple[int, ...]
    has_deny: bool = True


class BucketSettings(msgspec.Struct, frozen=True, array_like=True):
    """Whether anyone may read the bucket without a key, and its configuration.

    `opened` holds the permission bits that its directory gained when it was made public. With a `writer`, anyone may
    also write it. `bound` is present exactly if `config` has a policy.
    """

    is_public: bool = False
    opened: int = 0
    config: BucketConfig = NO_CONFIG
    bound: BoundPolicy | None = None
    writer: Grantor | None = None

    @property
    def blocked(self) -> PublicAccessBlock:
        return self.config.public_access_block or _NOT_BLOCKED

    def require_public_acls(self) -> None:
        """Raise AccessDenied if no new public ACL is allowed."""
        if self.blocked.block_public_acls:
            raise AccessDenied("the bucket's public access block forbids public ACLs: change it first")


_NOT_BLOCKED: Final = PublicAccessBlock()
_DEFAULTS: Final = BucketSettings()
_decode_settings: Final = lru_cache(64)(msgspec.msgpack.Decoder(BucketSettings).decode)
"""Cached, because most requests to a bucket read its settings, which may have many rules."""
_decode_policies: Final = lru_cache(2)(msgspec.msgpack.Decoder(dict[InodeId, tuple[int, ...]]).decode)
_decode_link: Final = msgspec.msgpack.Decoder(InodeId).decode


def find_bucket(txn: ReadTxn, name: str) -> Bucket | None:
    """Return the bucket with this name. A link takes precedence over /buckets/NAME. Follows no symbolic link."""
    if not is_bucket_name(name):
        return None
    if (link := txn.get(keys.bucket_link(name))) is not None and (found := _linked(txn, name, link)) is not None:
        return found
    parent = _subdirectory(txn, ROOT, BUCKETS)
    ino = None if parent is None else _subdirectory(txn, parent, name.encode())
    return None if ino is None else _unlinked(txn, name, ino)


def scan_buckets(txn: ReadTxn, after: str = "") -> Iterator[Bucket]:
    """Yield the buckets in name order, starting after the name `after`."""
    last = None
    # The merge is stable, so a link comes before the directory that it hides.
    for bucket in heapq.merge(_scan_linked(txn, after), _scan_unlinked(txn, after), key=lambda one: one.name):
        if bucket.name != last:
            last = bucket.name
            yield bucket


def is_in_buckets(txn: ReadTxn, directory: Attr) -> bool:
    """Return whether a directory is an entry of /buckets."""
    return directory.parent == _subdirectory(txn, ROOT, BUCKETS)


def create_bucket(txn: Txn, name: str, now_ns: int, owner: User | None = None) -> Attr:
    """Create the directory of a bucket, closed to other users. Raises Exists.

    A user's view of `txn` makes that user its owner. A default ACL of /buckets can open it to users and groups.
    """
    dentry = records.get_stored_dentry(txn, ROOT, BUCKETS)
    top = records.named_attr(txn, dentry.ino) if dentry else create(txn, ROOT, BUCKETS, DEFAULT_DIRECTORY, now_ns)
    if not top.is_dir:
        raise Exists("/buckets is not a directory")
    owner = owner or owner_below(txn, top)
    new = NewInode(type=FileType.DIRECTORY, mode=0o770, umask=0o077, uid=owner.uid, gid=owner.gid)
    return create(txn, top.ino, name.encode(), new, now_ns)


def owner_below(txn: ReadTxn, directory: Attr) -> User:
    """Return the owner of what a key without a uid creates in `directory` and closes to others.

    That is the directory's owner or, if that is root, the owner of `/`, which `dfs up` sets to its own user.
    """
    attr = directory if directory.uid else records.get_attr(txn, ROOT)
    return User(attr.uid, attr.gid)


def set_public(txn: Txn, bucket: Bucket, now_ns: int, *, is_public: bool, writer: Grantor | None = None) -> Attr:
    """Make a bucket public and open its directory to all users, or undo both. A linked directory keeps its mode."""
    attr, settings = bucket.attr, get_settings(txn, bucket.attr.ino)
    if is_public:
        settings.require_public_acls()
        wanted = 0 if bucket.is_linked else 0o005 if attr.acl else 0o055  # with an ACL, the group's bits are its mask
        mode, opened = attr.mode | wanted, settings.opened | (wanted & ~attr.mode)
    else:
        mode, opened = attr.mode & ~settings.opened, 0
    put_settings(txn, attr.ino, replace(settings, is_public=is_public, opened=opened, writer=writer))
    return attr if mode == attr.mode else set_attrs(txn, attr.ino, AttrChange(mode=mode), now_ns)


def put_link(txn: Txn, name: str, directory: InodeId) -> None:
    """Link a bucket name to a directory. Raises InvalidArgument if there are too many links.

    A directory that is not a bucket now starts with default settings, even if it was a public bucket earlier.
    """
    _require_name_kept(txn, name, directory)
    links = list(scan_links(txn))
    stale = [old for old, ino in links if not is_in_tree(txn, ino)] if len(links) >= KEYS_MAX else []
    if len(links) - len(stale) >= KEYS_MAX:
        raise InvalidArgument(f"the cluster has reached its limit of {KEYS_MAX} linked buckets: unlink some first")
    for old in stale:
        txn.delete(keys.bucket_link(old))
    _reset_unless_bucket(txn, directory)
    txn.put(keys.bucket_link(name), records.encode(directory))


def delete_link(txn: Txn, name: str) -> None:
    """Remove a link if it exists. Its directory loses its settings unless it is also a bucket under another name."""
    if (link := txn.get(keys.bucket_link(name))) is not None:
        directory = _decode_link(link)
        _require_name_kept(txn, name, None)
        txn.delete(keys.bucket_link(name))
        _reset_unless_bucket(txn, directory)


def _require_name_kept(txn: ReadTxn, name: str, directory: InodeId | None) -> None:
    """Raise NotPermitted if locked versions could no longer be found, were a name to lead to this directory."""
    if (found := find_bucket(txn, name)) is not None and found.attr.ino != directory:
        _require_no_locks(txn, found.attr.ino)


def require_movable(txn: ReadTxn, parent: InodeId, name: bytes, directory: InodeId) -> None:
    """Raise NotPermitted if a bucket with object lock and versions has its name from this entry.

    A linked bucket keeps its name wherever its directory goes.
    """
    if (parent, name) == (ROOT, BUCKETS):
        for bucket in object_index.scan_versioned(txn):
            if records.named_attr(txn, bucket).parent == directory:
                _require_no_locks(txn, bucket)
    elif object_index.status(txn, directory) is not None and parent == _subdirectory(txn, ROOT, BUCKETS):
        _require_no_locks(txn, directory)


def _require_no_locks(txn: ReadTxn, bucket: InodeId) -> None:
    if get_settings(txn, bucket).config.object_lock is not None and object_index.has_versions(txn, bucket):
        raise NotPermitted("a bucket with object lock must keep its name until all its versions have been deleted")


def name_of(txn: ReadTxn, directory: InodeId) -> str | None:
    """Return a name under which a directory is a bucket, or None."""
    if (place := next(records.scan_names(txn, directory), None)) is not None:
        found = find_bucket(txn, place[1].decode("latin-1"))
        if found is not None and found.attr.ino == directory:
            return found.name
    return next((name for name, ino in scan_links(txn) if ino == directory), None)


def get_settings(txn: ReadTxn, ino: InodeId) -> BucketSettings:
    data = txn.get(keys.bucket_settings(ino))
    return _DEFAULTS if data is None else _decode_settings(data)


def put_settings(txn: Txn, ino: InodeId, settings: BucketSettings) -> None:
    """Store the settings of a bucket's directory. Raises BucketState, and InvalidArgument if too many have any."""
    key = keys.bucket_settings(ino)
    new = settings.config
    if new.object_lock is not None and new.versioning is not Versioning.ENABLED:
        raise BucketState("object lock needs versioning to be enabled, and it can then no longer be suspended")
    object_index.set_status(txn, ino, new.versioning)
    if new.lifecycle != get_settings(txn, ino).config.lifecycle:
        lifecycle_queue.set_rules(txn, ino, new.lifecycle)
    _index_policy(txn, ino, settings.bound)
    if settings == _DEFAULTS:
        txn.delete(key)
        return
    if txn.get(key) is None:
        known = [old for old, _ in txn.scan(keys.BUCKET_SETTINGS, prefix_end(keys.BUCKET_SETTINGS))]
        is_full = len(known) >= KEYS_MAX
        stale = [old for old in known if is_full and not is_in_tree(txn, InodeId(keys.state_id(old)))]
        if len(known) - len(stale) >= KEYS_MAX:
            raise InvalidArgument(f"at most {KEYS_MAX} buckets can be public or have a configuration")
        for old in stale:
            txn.delete(old)
            _index_policy(txn, InodeId(keys.state_id(old)), None)
    txn.put(key, records.encode(settings))


def _index_policy(txn: Txn, ino: InodeId, bound: BoundPolicy | None) -> None:
    """Record whether a bucket has a Deny. Every S3 call checks that, while only a refused one needs an Allow."""
    bound = bound if bound is not None and bound.has_deny else None
    data = txn.get(keys.BUCKET_POLICIES)
    known = {} if data is None else _decode_policies(data)
    if known.get(ino) != (None if bound is None else bound.closed_to):
        changed = {other: known[other] for other in known if other != ino} | ({ino: bound.closed_to} if bound else {})
        if changed:
            txn.put(keys.BUCKET_POLICIES, records.encode(changed))
        else:
            txn.delete(keys.BUCKET_POLICIES)


def has_deny(txn: ReadTxn, name: str) -> bool:
    """Return whether there is a bucket with this name and a Deny. Unless it is linked, this reads no inode."""
    if (data := txn.get(keys.BUCKET_POLICIES)) is None or not name.isascii():
        return False
    if txn.get(keys.bucket_link(name)) is not None:
        return (bucket := find_bucket(txn, name)) is not None and bucket.attr.ino in _decode_policies(data)
    parent = _subdirectory(txn, ROOT, BUCKETS)
    ino = None if parent is None else _subdirectory(txn, parent, name.encode())
    return ino in _decode_policies(data) and is_bucket_name(name)


def closed_to(txn: ReadTxn, account: int) -> frozenset[InodeId]:
    """Return the directories of the buckets that a member can use only through S3."""
    data = txn.get(keys.BUCKET_POLICIES)
    return frozenset() if data is None else _closed_to(data, account)


@lru_cache(256)
def _closed_to(policies: bytes, account: int) -> frozenset[InodeId]:
    return frozenset(ino for ino, ids in _decode_policies(policies).items() if account in ids or ALL_MEMBERS in ids)


def revive(txn: Txn, original: InodeId, copy: InodeId, names: Iterable[str]) -> None:
    """Give the restored copy of a directory its settings, and those of its linked `names` that no other bucket has."""
    put_settings(txn, copy, get_settings(txn, original))
    for name in names:
        if (found := find_bucket(txn, name)) is None or found.attr.ino == original:
            _require_name_kept(txn, name, copy)
            txn.put(keys.bucket_link(name), records.encode(copy))


def _reset_unless_bucket(txn: Txn, directory: InodeId) -> None:
    if txn.get(keys.bucket_settings(directory)) is not None and name_of(txn, directory) is None:
        old = get_settings(txn, directory).config  # its versions stay, for when it is linked again
        kept = BucketConfig(versioning=old.versioning, object_lock=old.object_lock)
        put_settings(
            txn, directory, BucketSettings(config=kept) if object_index.has_versions(txn, directory) else _DEFAULTS
        )


def _subdirectory(txn: ReadTxn, parent: InodeId, name: bytes) -> InodeId | None:
    dentry = records.get_stored_dentry(txn, parent, name)
    return dentry.ino if dentry is not None and dentry.type is FileType.DIRECTORY else None


def _unlinked(txn: ReadTxn, name: str, ino: InodeId) -> Bucket:
    return Bucket(name, records.named_attr(txn, ino), (BUCKETS, name.encode()), is_linked=False)


def _linked(txn: ReadTxn, name: str, link: bytes) -> Bucket | None:
    ino = _decode_link(link)
    if (path := path_of(txn, ino)) is None:
        return None
    return Bucket(name, records.named_attr(txn, ino), tuple(path.split(b"/")[1:]), is_linked=True)


def scan_links(txn: ReadTxn) -> Iterator[tuple[str, InodeId]]:
    """Yield each linked bucket name with its directory, which may be gone."""
    for key, link in txn.scan(keys.BUCKET_LINKS, prefix_end(keys.BUCKET_LINKS)):
        yield keys.bucket_of(key), _decode_link(link)


def _scan_linked(txn: ReadTxn, after: str) -> Iterator[Bucket]:
    for key, link in txn.scan(keys.bucket_link(after) + b"\0", prefix_end(keys.BUCKET_LINKS)):
        if (found := _linked(txn, keys.bucket_of(key), link)) is not None:
            yield found


def _scan_unlinked(txn: ReadTxn, after: str) -> Iterator[Bucket]:
    if (parent := _subdirectory(txn, ROOT, BUCKETS)) is None:
        return
    for entry, dentry in records.scan_dentries(txn, parent, after.encode()):
        if dentry.type is FileType.DIRECTORY and is_bucket_name(name := entry.decode("latin-1")):
            yield _unlinked(txn, name, dentry.ino)
