"""Turns the claims of an OIDC provider into a user, with groups and a role.

Only the claims `iss` and `sub` identify a user. A name never does, because people can often choose theirs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from dfslib.config import ConfigError
from dfslib.errors import AccessDenied, Exists, InvalidArgument
from dfslib.model import UserRole
from dfslib.namenode.access.logins import records
from dfslib.namenode.access.logins.links import user_of_link
from dfslib.tree import accounts, users
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.users import Identity, UserRecord

_EVERYONE: Final = "*"
_REQUIRED: Final = ("DFS_OIDC_ISSUER", "DFS_OIDC_CLIENT_ID", "DFS_OIDC_REDIRECT_URL", "DFS_OIDC_USER_GROUPS")
_OPTIONAL: Final = ("DFS_OIDC_CLIENT_SECRET_FILE", "DFS_OIDC_ADMIN_GROUPS", "DFS_OIDC_SCOPES", "DFS_OIDC_CA")


def check_oidc_settings(settings: Mapping[str, Any]) -> None:
    """Raise ConfigError if single sign-on is only partly configured."""
    given = [name for name in (*_REQUIRED, *_OPTIONAL) if settings[name] is not None]
    if given and (missing := [name for name in _REQUIRED if settings[name] is None]):
        raise ConfigError(f"{given[0]} is set, so single sign-on also needs {', '.join(missing)}")
    if _EVERYONE in (settings["DFS_OIDC_ADMIN_GROUPS"] or ()):
        raise ConfigError("DFS_OIDC_ADMIN_GROUPS cannot be *: name the groups of the administrators")


class Person(NamedTuple):
    """What the provider says about someone. `role` is None if the claims do not decide it."""

    identity: Identity
    name: str
    groups: frozenset[str]
    role: UserRole | None
    is_allowed: bool


def person_of(claims: Mapping[str, Any], settings: Mapping[str, Any]) -> Person:
    """Interpret verified claims with the DFS_OIDC_* settings."""
    name, listed = (_claim(claims, settings[f"DFS_OIDC_{kind}_CLAIM"]) for kind in ("NAME", "GROUPS"))
    values = listed if isinstance(listed, list) else [listed]
    groups = frozenset(one.removeprefix("/") for one in values if isinstance(one, str))  # Keycloak sends paths
    admins, members = settings["DFS_OIDC_ADMIN_GROUPS"], settings["DFS_OIDC_USER_GROUPS"]
    role = None if admins is None else UserRole.MEMBER if groups.isdisjoint(admins) else UserRole.ADMIN
    is_allowed = role is UserRole.ADMIN or _EVERYONE in members or not groups.isdisjoint(members)
    identity = Identity(claims["iss"], claims["sub"])
    return Person(identity, name if isinstance(name, str) else "", groups, role, is_allowed)


def _claim(claims: Mapping[str, Any], name: str) -> object:
    """Return a claim by its name, or by a path such as `realm_access.roles`."""
    if name in claims:
        return claims[name]
    found: object = claims
    for part in name.split("."):
        found = found.get(part) if isinstance(found, Mapping) else None
    return found


def withdraw(txn: Txn, person: Person) -> None:
    """Take the groups, the role and the logins from the user of a person who may no longer log in, if there is one."""
    if (user := users.find_user_by_identity(txn, person.identity)) is not None:
        users.put_user(txn, replace(user, groups=(), role=UserRole.MEMBER))
        records.end_logins(txn, user.id)


def user_of_person(txn: Txn, person: Person, link: str, now_ns: int) -> UserRecord:
    """Find or create the person's user, and update its groups and role. Raises AccessDenied, InvalidArgument.

    With the secret of a `link`, the identity becomes the only way to log in of that link's user.
    """
    user = users.find_user_by_identity(txn, person.identity)
    if link:
        invited = user_of_link(txn, link, now_ns)
        if user is not None and user.id != invited.id:
            raise AccessDenied(f"your account at the provider already belongs to the user {user.name}")
        user = replace(invited, identity=person.identity, password_hash="", link_digest=b"", link_expires_s=0)
        records.end_logins(txn, user.id)
    elif user is None:
        user = _create(txn, person, now_ns)
    records.enabled_user(txn, user.id)
    gids = {group.gid for name in person.groups if (group := users.find_group_by_name(txn, name)) is not None}
    current = replace(user, groups=tuple(sorted(gids)), role=user.role if person.role is None else person.role)
    if current != users.find_user(txn, user.id):
        users.put_user(txn, current)
    return current


def _create(txn: Txn, person: Person, now_ns: int) -> UserRecord:
    advice = "ask an administrator for a link to your user, from `dfs user add` or `dfs user set --reset-password`"
    if not person.name:
        raise AccessDenied(f"the provider sent no user name (DFS_OIDC_NAME_CLAIM): {advice}")
    try:
        return accounts.create_user(txn, accounts.NewUser(name=person.name, identity=person.identity), now_ns)
    except Exists:
        raise AccessDenied(f"the name {person.name!r} or its home directory is in use: {advice}") from None
    except InvalidArgument as error:
        raise AccessDenied(f"{error.message}; {advice}") from None
