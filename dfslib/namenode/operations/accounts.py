"""What an administrator does to users and groups, as functions on a transaction."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress

from msgspec.structs import replace

from dfslib.errors import DfsError, InvalidArgument, NotFound
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.projects import LeasedAmong, Limit, SetProject
from dfslib.tree import accounts, projects, users
from dfslib.tree.accounts import NewUser, Unshared, shown
from dfslib.tree.lookup import TreePath, find
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import parse_target
from dfslib.tree.projects import ProjectRecord
from dfslib.tree.shares import delete_share, scan_shares
from dfslib.tree.tokens import delete_token, scan_tokens
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.users import Directory, GroupRecord, UserRecord
from dfslib.wire.paths import encode_path, split_path
from dfslib.wire.users import GroupChange, NewUserRequest, UserBody, UserChange, UserGroupBody


def add_user(txn: Txn, wanted: NewUserRequest, leased_among: LeasedAmong, now_ns: int) -> UserRecord:
    new = NewUser(
        name=wanted.name,
        uid=wanted.uid,
        gid=wanted.gid,
        role=wanted.role,
        groups=tuple(wanted.groups),
        home=None if wanted.home is None else _directory(wanted.home),
        directories=tuple(map(_directory, wanted.directories)),
        reuses_id=wanted.reuse_id,
    )
    user = accounts.create_user(txn, new, now_ns)
    if wanted.quota is not None:
        _set_quota(txn, user, wanted.quota, leased_among, now_ns)
    return user


def change_user(txn: Txn, name: str, change: UserChange, leased_among: LeasedAmong, now_ns: int) -> UserRecord:
    old = users.get_user(txn, name)
    groups = set(old.groups if change.groups is None else accounts.gids_of(txn, change.groups))
    groups = groups.union(accounts.gids_of(txn, change.add_groups)) - set(accounts.gids_of(txn, change.remove_groups))
    added = list(map(_directory, change.add_directories))
    user = replace(
        old,
        gid=old.gid if change.gid is None else accounts.valid_id("gid", change.gid),
        role=change.role or old.role,
        groups=tuple(sorted(groups)),
        home=old.home if change.home is None else _directory(change.home),
        directories=_regranted(old, added, change.remove_directories),
        is_disabled=old.is_disabled if change.disabled is None else change.disabled,
    )
    users.put_user(txn, user)
    if change.home is not None:
        accounts.make_home(txn, user, now_ns)
    for directory in added:
        accounts.make_granted(txn, user, directory, now_ns)
    if isinstance(change.quota, int):
        _set_quota(txn, user, change.quota, leased_among, now_ns)
    elif change.quota is not None and _home_project(txn, user) is not None:
        _set_quota(txn, user, None, leased_among, now_ns)
    return user


def remove_user(txn: Txn, name: str) -> UserRecord:
    """Remove a user with its tokens, S3 keys and links. Its files stay."""
    user = users.get_user(txn, name)
    users.delete_user(txn, user)
    tokens = {token.id for token in scan_tokens(txn) if token.account == user.id}
    for token_id in sorted(tokens):
        delete_token(txn, token_id)
    for share in [share for share in scan_shares(txn) if share.account == user.id or share.token in tokens]:
        delete_share(txn, share.id)
    return user


def change_group(txn: Txn, old: GroupRecord, change: GroupChange, now_ns: int) -> list[Unshared]:
    """Change a group, and return its added team folders, whose contents are still to be shared."""
    added = list(map(_directory, change.add_directories))
    is_disabled = old.is_disabled if change.disabled is None else change.disabled
    directories = _regranted(old, added, change.remove_directories)
    users.put_group(txn, replace(old, directories=directories, is_disabled=is_disabled))
    for names, is_member in ((change.add_users, True), (change.remove_users, False)):
        for name in names:
            user = users.get_user(txn, name)
            groups = {*user.groups, old.gid} if is_member else set(user.groups) - {old.gid}
            users.put_user(txn, replace(user, groups=tuple(sorted(groups))))
    return [accounts.make_team_folder(txn, old.gid, directory, now_ns) for directory in added]


def _regranted(owner: UserRecord | GroupRecord, added: list[Directory], removed: list[str]) -> tuple[Directory, ...]:
    granted = {*owner.directories, *added}
    for directory in set(map(_directory, removed)):
        if directory not in granted:
            raise NotFound(f"{shown(directory)} is not among the directories that are granted to {owner.name}")
        granted.remove(directory)
    return tuple(sorted(granted))


def _directory(text: str) -> Directory:
    names, _ = split_path(encode_path(text.encode()))
    if not text.startswith("/") or b".." in names:
        raise InvalidArgument(f"the directory {text[:100]!r} must be an absolute path without '..'")
    return tuple(names)


def _set_quota(txn: Txn, user: UserRecord, size: int | None, leased_among: LeasedAmong, now_ns: int) -> None:
    accounts.ensure_directory(txn, user.home, now_ns)  # refuses a symbolic link
    place = ByPath(parse_target(encode_path(b"/" + b"/".join(user.home))), followed)
    try:
        SetProject(place, leased_among, max_bytes=Limit(size)).run(txn, now_ns)
    except InvalidArgument as error:
        raise InvalidArgument(f"cannot set a quota on {shown(user.home)}: {error.message}") from None


def _home_project(txn: ReadTxn, user: UserRecord) -> ProjectRecord | None:
    with suppress(DfsError):  # the home directory was moved or deleted
        return projects.find_project(txn, find(txn, TreePath(user.home, is_literal=True)).ino)
    return None


def visible_uid(txn: ReadTxn, name: str, who: Principal) -> int:
    """Return a user's uid. A limited client sees only its own user and those who share a group. Raises NotFound."""
    user, caller = users.find_user_by_name(txn, name), who.user
    if user is not None:
        is_near = caller is not None and (caller.uid == user.uid or not set(caller.groups).isdisjoint(user.groups))
        if is_near or not who.is_bound:
            return user.uid
    raise NotFound(f"you can see no user {name[:64]!r}: check the name, or give the uid")


def visible_gid(txn: ReadTxn, name: str, who: Principal) -> int:
    """Return a group's gid. A limited client sees only its own groups. Raises NotFound."""
    group = users.find_group_by_name(txn, name)
    if group is not None and (not who.is_bound or (who.user is not None and group.gid in who.user.all_groups)):
        return group.gid
    raise NotFound(f"you can see no group {name[:64]!r}: check the name, or give the gid")


def describe_user(txn: ReadTxn, user: UserRecord) -> UserBody:
    project = _home_project(txn, user)
    return UserBody(
        name=user.name,
        uid=user.uid,
        gid=user.gid,
        role=user.role,
        groups=sorted(group.name for group in users.groups_of(txn, user)),
        home=shown(user.home),
        directories=list(map(shown, user.directories)),
        quota=None if project is None else project.max_bytes,
        used=None if project is None else project.usage.bytes,
        disabled=user.is_disabled,
        login="password" if user.password_hash else "oidc" if user.identity else "none",
        created_s=user.created_s,
    )


def describe_groups(txn: ReadTxn, groups: Iterable[GroupRecord]) -> list[UserGroupBody]:
    """Describe groups in the order of their names. Reads all users."""
    members = defaultdict(list)
    for user in users.scan_users(txn):
        for gid in user.groups:
            members[gid].append(user.name)
    return [
        UserGroupBody(
            name=group.name,
            gid=group.gid,
            directories=list(map(shown, group.directories)),
            users=sorted(members[group.gid]),
            disabled=group.is_disabled,
        )
        for group in sorted(groups, key=lambda group: group.name)
    ]
