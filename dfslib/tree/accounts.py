"""Creates users and groups together with their directories. users.py has the records."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.errors import Exists, InvalidArgument, NotADirectory, ReadOnly
from dfslib.model import ID_MAX, ROOT, SNAPSHOTS, Attr, UserRole
from dfslib.tree import records, users
from dfslib.tree.create import DEFAULT_DIRECTORY, create
from dfslib.tree.tokens import require_tokens
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.users import Directory, Identity, UserRecord

HOMES: Final = (b"home",)
"""The parent of home directories, unless another is given."""
_PRIVATE: Final = 0o700


class NewUser(msgspec.Struct, frozen=True, kw_only=True):
    """A user to create. What is None is chosen automatically. `groups` are the names of existing groups.

    `reuses_id` allows the uid of a removed user, and so gives the new user that one's files.
    """

    name: str
    uid: int | None = None
    gid: int | None = None
    role: UserRole = UserRole.MEMBER
    groups: tuple[str, ...] = ()
    home: Directory | None = None
    directories: tuple[Directory, ...] = ()
    identity: Identity | None = None
    reuses_id: bool = False


def create_user(txn: Txn, new: NewUser, now_ns: int) -> UserRecord:
    """Create a user with a home directory. From then on, clients need a token.

    Raises Exists if the name, uid, identity or home directory is somebody else's, NotFound for a group, and
    InvalidArgument.
    """
    name = users.valid_name(new.name)
    if users.find_user_by_name(txn, name) is not None:
        raise Exists(f"the user {name} already exists")
    uid = users.next_automatic_id(txn) if new.uid is None else _free_uid(txn, new.uid, reuses_id=new.reuses_id)
    user = UserRecord(
        id=users.next_user_id(txn),
        name=name,
        uid=uid,
        gid=_private_gid(txn, uid) if new.gid is None else valid_id("gid", new.gid),
        home=(*HOMES, name.encode()) if new.home is None else new.home,
        created_s=now_ns // 10**9,
        role=new.role,
        groups=gids_of(txn, new.groups),
        directories=tuple(sorted(set(new.directories))),
        identity=new.identity,
    )
    users.put_user(txn, user)
    make_home(txn, user, now_ns)
    for directory in user.directories:
        make_granted(txn, user, directory, now_ns)
    require_tokens(txn)
    return user


def gids_of(txn: ReadTxn, groups: Iterable[str]) -> tuple[int, ...]:
    """Return the value of `UserRecord.groups` for these names. Raises NotFound."""
    return tuple(sorted({users.get_group(txn, name).gid for name in groups}))


def valid_id(kind: str, number: int) -> int:
    """Return a uid or gid that an administrator has chosen. Raises InvalidArgument."""
    if not 0 < number <= ID_MAX:
        raise InvalidArgument(f"the {kind} must be between 1 and {ID_MAX}")
    return number


def _free_uid(txn: ReadTxn, uid: int, *, reuses_id: bool) -> int:
    if (last := users.find_uid(txn, valid_id("uid", uid))) is None:
        return uid
    if users.find_user(txn, last.user) is not None:
        raise Exists(f"uid {uid} belongs to the user {last.name}")
    if not reuses_id:
        raise Exists(
            f"uid {uid} belonged to the removed user {last.name}: choose another, or pass --reuse-id to give the new "
            "user all files with that uid"
        )
    return uid


def _private_gid(txn: Txn, uid: int) -> int:
    """Return the default primary gid: the uid, unless that would give the user the files of a group."""
    return users.next_automatic_id(txn) if users.find_gid(txn, uid) else uid


def make_home(txn: Txn, user: UserRecord, now_ns: int) -> Attr:
    """Create a user's home directory, or accept one that is the user's, or is root's and empty. Raises Exists."""
    if not user.home:
        raise InvalidArgument("the root cannot be a home directory")
    home, is_new = ensure_directory(txn, user.home, now_ns)
    if home.uid == user.uid:
        return home
    if not is_new and (home.uid or not records.is_empty(txn, home.ino)):
        last = users.find_uid(txn, home.uid)
        owner = f"uid {home.uid}" if last is None else f"uid {home.uid} ({last.name})"
        raise Exists(
            f"the home directory {shown(user.home)} exists and belongs to {owner}: move it away, choose another with "
            "--home, or make the directory's owner and the user's uid the same"
        )
    return _give(txn, home, user, now_ns)


def make_granted(txn: Txn, user: UserRecord, path: Directory, now_ns: int) -> None:
    """Create a directory that is granted to one user. An existing one keeps its owner and mode."""
    directory, is_new = ensure_directory(txn, path, now_ns)
    if is_new:
        _give(txn, directory, user, now_ns)


def _give(txn: Txn, directory: Attr, user: UserRecord, now_ns: int) -> Attr:
    given = replace(directory, uid=user.uid, gid=user.gid, mode=_PRIVATE, acl=b"", default_acl=b"", ctime_ns=now_ns)
    records.put_attr(txn, given)
    return given


def ensure_directory(txn: Txn, path: Directory, now_ns: int) -> tuple[Attr, bool]:
    """Return the directory at `path`, and whether it had to be created. Raises NotADirectory, ReadOnly.

    A symbolic link is refused, because its owner could point it elsewhere.
    """
    directory, is_new = records.get_directory(txn, ROOT), False
    for depth, name in enumerate(path, 1):
        dentry = records.get_stored_dentry(txn, directory.ino, name)
        if dentry is None and name == SNAPSHOTS:
            raise ReadOnly(f"{shown(path)} is in a snapshot, which cannot be granted")
        is_new = dentry is None
        if dentry is None:
            directory = create(txn, directory.ino, name, DEFAULT_DIRECTORY, now_ns)
        elif not (directory := records.named_attr(txn, dentry.ino)).is_dir:
            raise NotADirectory(f"{shown(path[:depth])} is a file or a symbolic link, not a directory")
    return directory, is_new


def shown(path: Directory) -> str:
    """Return a path as text."""
    return os.fsdecode(b"/" + b"/".join(path))
