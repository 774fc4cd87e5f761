"""JSON bodies for users and groups. Paths are absolute, and a `quota` is in bytes."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from dfslib.model import UserRole
from dfslib.wire.projects import LIMIT_MAX

Quota = Annotated[int, Meta(ge=1, le=LIMIT_MAX)]


class NewUserRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A user to create. By default, `uid` is an unused number, `gid` is the uid, and `home` is /home/NAME.

    `reuse_id` allows the uid of a removed user.
    """

    name: str
    uid: int | None = None
    gid: int | None = None
    role: UserRole = UserRole.MEMBER
    groups: list[str] = []
    home: str | None = None
    directories: list[str] = []
    quota: Quota | None = None
    reuse_id: bool = False


class UserChange(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Changes to a user. What is absent or null stays. `groups` replaces all groups."""

    gid: int | None = None
    role: UserRole | None = None
    groups: list[str] | None = None
    add_groups: list[str] = []
    remove_groups: list[str] = []
    home: str | None = None
    add_directories: list[str] = []
    remove_directories: list[str] = []
    quota: Quota | Literal["none"] | None = None
    disabled: bool | None = None
    reset_password: bool = False


class UserBody(msgspec.Struct, frozen=True, kw_only=True):
    """A user. `quota` and `used` are those of the home directory, if it is a project.

    `password_link` is the one-time link to set a password, relative to the namenode's URL. It is returned only when
    it is made.
    """

    name: str
    uid: int
    gid: int
    role: UserRole
    groups: list[str]
    home: str
    directories: list[str]
    quota: int | None
    used: int | None
    disabled: bool
    login: Literal["password", "oidc", "none"]
    created_s: int
    password_link: str | None = None


class UsersBody(msgspec.Struct, frozen=True):
    """The users that were listed, created or changed.

    The first user closes the cluster. If it never had an admin token, `admin_token` is a new one for the caller.
    """

    users: list[UserBody]
    admin_token: str | None = None


class NewGroupRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A group to create, with its team folders and members. `reuse_id` allows the gid of a removed group."""

    name: str
    gid: int | None = None
    directories: list[str] = []
    users: list[str] = []
    reuse_id: bool = False


class GroupChange(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Changes to a group. What is absent or null stays."""

    add_users: list[str] = []
    remove_users: list[str] = []
    add_directories: list[str] = []
    remove_directories: list[str] = []
    disabled: bool | None = None


class UserGroupBody(msgspec.Struct, frozen=True, kw_only=True):
    """A group with its team folders and the names of its members."""

    name: str
    gid: int
    directories: list[str]
    users: list[str]
    disabled: bool


class GroupsBody(msgspec.Struct, frozen=True):
    """The groups that were listed, created or changed."""

    groups: list[UserGroupBody]


class IdBody(msgspec.Struct, frozen=True):
    """A uid or gid."""

    id: int
