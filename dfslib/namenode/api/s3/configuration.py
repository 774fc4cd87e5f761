"""Gets and sets a bucket's configuration, for gateways and for the HTTP API. KINDS says how each field is treated."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import AccessDenied, BucketState, InvalidArgument
from dfslib.model import ROOT
from dfslib.namenode.access.bucket_policies.binding import bind, grantor_of
from dfslib.namenode.operations.by_path.changes import PathOperation
from dfslib.namenode.operations.by_path.literal import get_bucket
from dfslib.namenode.operations.principal import Principal
from dfslib.security.modes import SEARCH, WRITE, require
from dfslib.tree import buckets, lifecycle_queue, object_index, records
from dfslib.tree.buckets import Bucket
from dfslib.tree.exports import require_entries
from dfslib.tree.lookup import is_below
from dfslib.tree.operations.operation import Done, Query, unrestricted
from dfslib.tree.operations.places import ByPath
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire import objects as wire
from dfslib.wire.bucket_config import AES256, BucketConfig, Versioning, check_tags

_BYTES_MAX: Final = 512 << 10
"""For a bucket's whole configuration, which must fit into a frame."""


class Setter(enum.Enum):
    """Which clients may set a kind of configuration. Each needs the whole bucket in its scope."""

    WRITER = enum.auto()
    """Any that may write in the bucket's directory."""
    OWNER = enum.auto()
    """Root and the directory's owner."""
    MANAGER = enum.auto()
    """An OWNER whose scope begins above the bucket, unlike that of a key for this one bucket."""


class Configuring(NamedTuple):
    """A change of a bucket's configuration from `old` to `new`, which is already stored."""

    bucket: Bucket
    old: BucketConfig
    new: BucketConfig
    who: Principal
    now_ns: int


class Kind(NamedTuple):
    """A field of BucketConfig. `apply` raises DfsError to refuse a new value, and writes what follows from it."""

    setter: Setter
    apply: Callable[[Txn, Configuring], None] = lambda _txn, _change: None


def _apply_versioning(txn: Txn, change: Configuring) -> None:
    if change.new.versioning is None and change.old.versioning is not None:
        raise InvalidArgument("versioning cannot be turned off once it has been enabled: suspend it instead")
    if change.old.versioning is None and change.new.versioning is not None:
        top = change.bucket.attr
        require_entries(txn, top.ino)
        known = {ROOT: False} | {top.ino: True}
        others = [one for one in object_index.scan_versioned(txn) if one != top.ino]
        is_inside = top.ino != ROOT and object_index.enclosing(txn, top.parent)
        if is_inside or any(is_below(txn, one, known) for one in others):
            raise InvalidArgument("cannot enable versioning: this bucket is inside a versioned bucket, or contains one")


def _check_cors(_: Txn, change: Configuring) -> None:
    for rule in change.new.cors or ():
        rule.check()


def _check_encryption(_: Txn, change: Configuring) -> None:
    if change.new.encryption not in (None, AES256):
        raise InvalidArgument(f"the encryption algorithm must be {AES256}")


def _apply_policy(txn: Txn, change: Configuring) -> None:
    text, ino = change.new.policy and change.new.policy.removeprefix("\ufeff"), change.bucket.attr.ino
    settings = buckets.get_settings(txn, ino)
    bound = None if text is None else bind(txn, text, change.bucket.name, change.who, settings.blocked)
    buckets.put_settings(txn, ino, replace(settings, config=replace(settings.config, policy=text), bound=bound))


def _apply_object_lock(_: Txn, change: Configuring) -> None:
    if change.new.object_lock is not None:
        change.new.object_lock.check()
    elif change.old.object_lock is not None:
        raise BucketState("object lock cannot be turned off: remove only the default retention")


def _apply_lifecycle(txn: Txn, change: Configuring) -> None:
    if change.new.lifecycle is not None:
        (named := change.new.lifecycle.with_ids()).check()
        settings = buckets.get_settings(txn, ino := change.bucket.attr.ino)
        buckets.put_settings(txn, ino, replace(settings, config=replace(settings.config, lifecycle=named)))
        lifecycle_queue.set_clock(txn, change.now_ns // 10**9)


KINDS: Final = {
    "cors": Kind(Setter.WRITER, _check_cors),
    "tags": Kind(Setter.WRITER, lambda _, change: check_tags(change.new.tags or {})),
    "encryption": Kind(Setter.WRITER, _check_encryption),
    "public_access_block": Kind(Setter.MANAGER),
    "policy": Kind(Setter.MANAGER, _apply_policy),
    "versioning": Kind(Setter.OWNER, _apply_versioning),
    "object_lock": Kind(Setter.OWNER, _apply_object_lock),
    "lifecycle": Kind(Setter.OWNER, _apply_lifecycle),
}
"""By field name, in the order in which several are applied."""


def check_config(config: BucketConfig) -> None:
    """Raise InvalidArgument if no bucket could have this configuration. Its policy is not checked."""
    for rule in config.cors or ():
        rule.check()
    if config.object_lock is not None:
        config.object_lock.check()
    if config.lifecycle is not None:
        config.lifecycle.with_ids().check()
    check_tags(config.tags or {})
    if config.encryption not in (None, AES256):
        raise InvalidArgument(f"the encryption algorithm must be {AES256}")
    if config.object_lock is not None and config.versioning is not Versioning.ENABLED:
        raise InvalidArgument("object lock needs versioning to be enabled")


def require_setter(who: Principal, bucket: Bucket, setter: Setter) -> None:
    """Raise AccessDenied unless a client, which has the bucket in its scope, is this kind of setter."""
    if setter is Setter.WRITER:
        require(who.user, bucket.attr, WRITE)
    elif not _owns(who, bucket):
        raise AccessDenied("only the owner of the bucket's directory and root may change this setting")
    elif setter is Setter.MANAGER and who.scope.is_limited and bucket.path in who.scope.directories:
        raise AccessDenied("a key that is limited to this bucket cannot open or close it: use one for /buckets")


def _owns(who: Principal, bucket: Bucket) -> bool:
    return who.user is None or who.user.uid == bucket.attr.uid


def configure(txn: Txn, bucket: Bucket, kinds: list[str], values: BucketConfig, who: Principal, now_ns: int) -> None:
    """Set these fields of a bucket's configuration to those of `values`. Raises AccessDenied, InvalidArgument."""
    if unknown := [name for name in kinds if name not in KINDS]:
        raise InvalidArgument(f"a bucket has no setting {unknown[0]!r:.60}: use {', '.join(KINDS)}")
    chosen = [kind for name, kind in KINDS.items() if name in kinds]
    for kind in chosen:
        require_setter(who, bucket, kind.setter)
    txn, settings = unrestricted(txn), buckets.get_settings(txn, bucket.attr.ino)
    new = replace(settings.config, **{name: getattr(values, name) for name in kinds})
    if len(records.encode(new)) > _BYTES_MAX:
        raise InvalidArgument(f"a bucket's configuration can have at most {_BYTES_MAX} bytes: remove some rules")
    buckets.put_settings(txn, bucket.attr.ino, replace(settings, config=new))
    for kind in chosen:
        kind.apply(txn, Configuring(bucket, settings.config, new, who, now_ns))


class Configure(PathOperation, frozen=True):
    """Run `configure` on the bucket at `place`."""

    action = "configure-bucket"

    kinds: list[str]
    values: BucketConfig
    who: Principal

    def run(self, txn: Txn, now_ns: int) -> Done:
        configure(txn, get_bucket(txn, self.place.target.bucket), self.kinds, self.values, self.who, now_ns)
        return Done(None)


class SetBucketAcl(PathOperation, frozen=True):
    """Make a bucket private or public. Any client with access may ask for the ACL that it has."""

    action = "setattr"

    acl: wire.BucketAcl
    who: Principal

    def run(self, txn: Txn, now_ns: int) -> Done:
        bucket = get_bucket(txn, self.place.target.bucket)
        require(self.who.user, bucket.attr, SEARCH)
        settings, is_public = buckets.get_settings(txn, bucket.attr.ino), self.acl is not wire.BucketAcl.PRIVATE
        writer = grantor_of(self.who) if self.acl is wire.BucketAcl.PUBLIC_READ_WRITE else None
        if (settings.is_public, settings.writer is None) == (is_public, writer is None):
            return Done(None)
        require_setter(self.who, bucket, Setter.MANAGER)
        return Done(buckets.set_public(txn, bucket, now_ns, is_public=is_public, writer=writer))


class GetConfig(Query[wire.Configured], frozen=True):
    """Return one field of a bucket's configuration. Only an owner of the whole bucket gets its policy."""

    shows_ancestors = True

    place: ByPath
    kind: str
    who: Principal

    def read(self, txn: ReadTxn) -> wire.Configured:
        bucket = get_bucket(txn, self.place.target.bucket)
        require(self.who.user, bucket.attr, SEARCH)
        if self.kind == "policy" and not (self.who.scope.contains(bucket.path) and _owns(self.who, bucket)):
            raise AccessDenied("only the owner of the bucket's directory and root may read its policy")
        config = buckets.get_settings(txn, bucket.attr.ino).config
        return wire.Configured(BucketConfig(**{self.kind: getattr(config, self.kind)}))
