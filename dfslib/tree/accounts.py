"""Creates users and groups together with their directories. users.py has the records."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.errors import Exists, InvalidArgument, NotADirectory, ReadOnly
from dfslib.model import ID_MAX, ROOT, SNAPSHOTS, Attr, FileType, InodeId, User, UserRole
from dfslib.security import acl
from dfslib.security.modes import SEARCH, may
from dfslib.tree import records, teams, users
from dfslib.tree.create import DEFAULT_DIRECTORY, create
from dfslib.tree.lookup import is_in_tree, is_within
from dfslib.tree.tokens import require_tokens
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.users import Directory, GroupRecord, Identity, UserRecord

HOMES: Final = (b"home",)
"""The parent of home directories, unless another is given."""
_PRIVATE: Final = 0o700
_ENTRIES_PER_STEP: Final = 500
"""Sharing this many takes a few milliseconds."""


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
    _open_ancestors(txn, home, user.posix, acl.USER, now_ns)
    if home.uid == user.uid:
        return home
    if not is_new and (home.uid or home.is_team or not records.is_empty(txn, home.ino)):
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
        _open_ancestors(txn, directory, user.posix, acl.USER, now_ns)
        _give(txn, directory, user, now_ns)


def _give(txn: Txn, directory: Attr, user: UserRecord, now_ns: int) -> Attr:
    given = replace(directory, uid=user.uid, gid=user.gid, mode=_PRIVATE, ctime_ns=now_ns)
    given = replace(given, acl=b"", default_acl=b"", is_team=False)
    records.put_attr(txn, given)
    return given


def _open_ancestors(txn: Txn, directory: Attr, who: User, tag: int, now_ns: int) -> None:
    """Let a user, or with the tag GROUP its group, pass through the directories above `directory`."""
    while directory.ino != ROOT:
        directory = records.get_directory(txn, directory.parent)
        if not may(who, directory, SEARCH):
            opened = teams.searchable(directory, tag, who.gid if tag == acl.GROUP else who.uid)
            records.put_attr(txn, replace(opened, ctime_ns=now_ns))


def create_group(txn: Txn, text: str, gid: int | None = None, *, reuses_id: bool = False) -> GroupRecord:
    """Create a group without directories. `reuses_id` allows the gid of a removed one. Raises Exists."""
    name = users.valid_name(text)
    if users.find_group_by_name(txn, name) is not None:
        raise Exists(f"the group {name} already exists")
    if gid is None:
        gid = users.next_automatic_id(txn)
    elif (other := users.find_group(txn, valid_id("gid", gid))) is not None:
        raise Exists(f"gid {gid} belongs to the group {other.name}")
    elif (last := users.find_gid(txn, gid)) and not reuses_id:
        raise Exists(
            f"gid {gid} belonged to the removed group {last}: choose another, or pass --reuse-id to give the new group "
            "all files with that gid"
        )
    users.put_group(txn, group := GroupRecord(gid, name))
    return group


class Unshared(NamedTuple):
    """A directory in a team folder whose entries after the name `after` are not shared with the team yet."""

    ino: InodeId
    after: bytes = b""


def make_team_folder(txn: Txn, gid: int, path: Directory, now_ns: int) -> Unshared:
    """Create a group's team folder, or turn a directory into one. `share_contents` continues with what is in it."""
    if not path:
        raise InvalidArgument("the root cannot be a team folder: choose a directory below it")
    directory, is_new = ensure_directory(txn, path, now_ns)
    if is_new and not directory.is_team:
        directory = replace(directory, mode=_PRIVATE, acl=b"", default_acl=b"")
    records.put_attr(txn, replace(teams.granted(directory, gid), ctime_ns=now_ns))
    _open_ancestors(txn, directory, User(ID_MAX + 1, gid), acl.GROUP, now_ns)
    return Unshared(directory.ino)


def share_contents(txn: Txn, gid: int, top: InodeId, stack: list[Unshared], now_ns: int) -> list[Unshared]:
    """Share the next entries of the team folder `top` with a group, depth first, and return the stack that is left.

    Private and immutable files, and everything in a private directory, stay as they are.
    """
    stack = [one for one in stack if is_in_tree(txn, one.ino) and is_within(txn, one.ino, top)]
    for _ in range(_ENTRIES_PER_STEP):
        if not stack:
            break
        here = stack.pop()
        if (entry := next(records.scan_entries(txn, here.ino, here.after), None)) is None:
            continue
        stack.append(Unshared(here.ino, entry.name))
        attr = entry.attr
        if attr.type in (FileType.FILE, FileType.DIRECTORY) and not (acl.is_private(attr.mode) or attr.immutable):
            if (shared := teams.granted(attr, gid)) != attr:
                records.put_attr(txn, replace(shared, ctime_ns=now_ns))
            if attr.is_dir:
                stack.append(Unshared(attr.ino))
    return stack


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
    return (b"/" + b"/".join(path)).decode("utf-8", "replace")
