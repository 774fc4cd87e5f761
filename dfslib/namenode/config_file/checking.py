"""Checks a whole document before an import changes anything. Its types have checked each field by itself."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from decimal import Decimal
from typing import Final, TypeVar

from argon2 import extract_parameters
from argon2.exceptions import InvalidHashError

from dfslib.errors import DfsError, Exists, InvalidArgument
from dfslib.namenode.access.bucket_policies.document import parse_policy
from dfslib.namenode.api.s3.configuration import check_config
from dfslib.namenode.history.schedules.schedule import KEPT_MAX
from dfslib.security.s3_keys import imported_key
from dfslib.tree import users
from dfslib.tree.buckets import BUCKETS
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire import config_file as saved
from dfslib.wire.buckets import NAME_RULE, is_bucket_name
from dfslib.wire.config_file import path_names
from dfslib.wire.offsite import checked
from dfslib.wire.shares import ShareKind
from dfslib.wire.stripes import parse_scheme
from dfslib.wire.volumes import parse_options, volume_id

T = TypeVar("T")

_DIGEST_BYTES: Final = 32


def check(document: saved.ConfigFile) -> None:
    """Raise InvalidArgument if an entry is not valid, occurs twice, or refers to one that is missing."""
    groups, people = {one.name for one in document.groups}, {one.name for one in document.users}
    tokens = {one.id for one in document.tokens}
    _each("groups", document.groups, _check_group, lambda one: (one.name, one.gid))
    _each("users", document.users, lambda one: _check_user(one, groups), lambda one: (one.name, one.uid, one.oidc))
    _each("tokens", document.tokens, lambda one: _check_token(one, people), lambda one: (one.id,))
    _each("shares", document.shares, lambda one: _check_share(one, people, tokens), lambda one: (one.id,))
    _each("buckets", document.buckets, lambda one: _check_bucket(one, people), lambda one: (one.name,))
    _each("projects", document.projects, lambda one: _require(bool(one.names), "the root is no project"), _path)
    _each("erasure", document.erasure, lambda one: parse_scheme(one.scheme), _path)
    _each("schedules", document.schedules, _check_schedule, _path)
    _each("volumes", document.volumes, _check_volume, lambda one: ((one.definitions, one.name),))
    _each("offsite", document.offsite, checked, lambda one: (one.name,))


def require_no_conflict(document: saved.ConfigFile, txn: ReadTxn) -> None:
    """Raise Exists if the cluster has a user or group with the name or the id of one in the document, but not both.

    Skipping that one would give its files, keys or grants to somebody else.
    """
    for user in document.users:
        for other in (users.find_user_by_name(txn, user.name), users.find_user_by_uid(txn, user.uid)):
            if other is not None and (other.name, other.uid) != (user.name, user.uid):
                raise _conflict("user", f"{user.name} with uid {user.uid}", f"{other.name} with uid {other.uid}")
    for group in document.groups:
        for rival in (users.find_group_by_name(txn, group.name), users.find_group(txn, group.gid)):
            if rival is not None and (rival.name, rival.gid) != (group.name, group.gid):
                raise _conflict("group", f"{group.name} with gid {group.gid}", f"{rival.name} with gid {rival.gid}")


def _conflict(kind: str, wanted: str, present: str) -> Exists:
    return Exists(
        f"the file has the {kind} {wanted}, but the cluster has {present}: remove that one first (`dfs {kind} rm`)"
    )


def _each(
    section: str, entries: Sequence[T], check_one: Callable[[T], object], unique: Callable[[T], Iterable[Hashable]]
) -> None:
    seen: set[Hashable] = set()
    for index, entry in enumerate(entries):
        with _naming(f"{section}[{index}]"):
            check_one(entry)
            for value in unique(entry):
                _require(value is None or value not in seen, f"an earlier entry has {value!r:.100} too")
                seen.add(value)


@contextmanager
def _naming(place: str) -> Iterator[None]:
    try:
        yield
    except (DfsError, ValueError) as error:
        reason = error.message if isinstance(error, DfsError) else error
        raise InvalidArgument(f"the entry {place} is not valid: {reason}") from None


def _require(condition: bool, problem: str) -> None:
    if not condition:
        raise InvalidArgument(problem)


def _require_known(kind: str, name: str | None, known: set[str]) -> None:
    _require(not name or name in known, f"the file has no {kind} {name!r:.100}")


def _path(entry: saved.AtPath) -> Iterable[Hashable]:
    return (entry.names,)


def _check_group(owner: saved.SavedGroup | saved.SavedUser) -> None:
    _require(users.valid_name(owner.name) == owner.name, "a name must be in lower case, without spaces")
    _require(len(owner.directories) <= users.DIRECTORIES_MAX, f"it has over {users.DIRECTORIES_MAX} directories")
    for path in owner.directories:
        path_names(path)


def _check_user(user: saved.SavedUser, groups: set[str]) -> None:
    _check_group(user)
    _require(bool(path_names(user.home)), "the root cannot be a home directory")
    _require(len(user.groups) <= users.GROUPS_MAX, f"it has over {users.GROUPS_MAX} groups")
    for name in user.groups:
        _require(name in groups, f"the file has no group {name!r:.100}")
    if user.password_hash:
        try:
            extract_parameters(user.password_hash)
        except InvalidHashError:
            raise InvalidArgument("its password_hash is no Argon2 hash") from None


def _check_token(token: saved.SavedToken, people: set[str]) -> None:
    _require_known("user", token.user, people)
    _require(token.name.isprintable(), "its name must be printable")
    if token.access_key or token.secret_key:
        key = token.id, token.access_key, token.secret_key
        _require(imported_key(*key[1:]) == key, "its id does not belong to its access key")
        _require(not (token.digest or token.login), "an S3 key has no digest, and is no login")
    else:
        _require(len(token.digest) == _DIGEST_BYTES, f"its digest must have {_DIGEST_BYTES} bytes")


def _check_share(share: saved.SavedShare, people: set[str], tokens: set[str]) -> None:
    _require_known("user", share.user, people)
    _require_known("token", share.token, tokens)
    _require(len(share.digest) == _DIGEST_BYTES, f"its digest must have {_DIGEST_BYTES} bytes")
    _require(bool(share.names) or share.kind is not ShareKind.FILE, "the root is no file")


def _check_bucket(bucket: saved.SavedBucket, people: set[str]) -> None:
    _require(is_bucket_name(bucket.name), NAME_RULE)
    _require(bucket.linked or bucket.names == (BUCKETS, bucket.name.encode()), "its path must be /buckets/NAME")
    _require((bucket.config.policy is None) == (bucket.binding is None), "a policy needs a binding, and vice versa")
    check_config(bucket.config)
    if bucket.writer is not None:
        _require(bucket.public, "only a public bucket can have a writer")
        _require_known("user", bucket.writer.user, people)
    if bucket.binding is not None:
        parse_policy(bucket.config.policy or "", bucket.binding.bucket)
        for name in (bucket.binding.grantor.user, *bucket.binding.users):
            _require_known("user", users.normal_name(name), people)


def _check_schedule(schedule: saved.SavedSchedule) -> None:
    count = schedule.hourly + schedule.daily + schedule.monthly
    _require(0 < count <= KEPT_MAX, f"it must keep 1 to {KEPT_MAX} snapshots")


def _check_volume(volume: saved.SavedVolume) -> None:
    _require(volume_id(volume.name, volume.definitions).definitions == volume.definitions, "its path is not plain")
    timeout = {} if volume.options.timeout is None else {"timeout": f"{Decimal(str(volume.options.timeout)):f}"}
    is_plain = parse_options(volume.options.as_text() | timeout).subdir == volume.options.subdir
    _require(is_plain and volume.options.subdir is not None, "it needs a plain subdir")
