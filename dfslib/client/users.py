"""The methods of `HttpNameNode` for users and groups."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

import msgspec

from dfslib.client import remote_paths
from dfslib.client.administration import admin_request
from dfslib.client.bodies import Body, LocalFile
from dfslib.client.operations import query
from dfslib.client.remote_paths import RemotePath
from dfslib.client.results import GroupInfo, UserInfo, result_of
from dfslib.client.transport import GONE, LONG_ANSWER_S, HttpRequest, Repeat, Transport
from dfslib.runtime import logins
from dfslib.wire import routes

log = logging.getLogger("dfs.login")

Names = str | Iterable[str]
"""Several names, or one."""
Directories = RemotePath | Iterable[RemotePath]
"""Several directories, or one."""


class Users:
    """The methods of `HttpNameNode` for users and groups. They need an admin token.

    An unknown user or group raises FileNotFoundError, and a name, uid, gid or home directory that is somebody else's
    raises FileExistsError.
    """

    transport: Transport

    def users(self) -> list[UserInfo]:
        """List the users in the order of their names."""
        return self._users(admin_request("GET", routes.USERS))

    def user(self, name: str) -> UserInfo:
        """Return one user."""
        return self._users(admin_request("GET", routes.USERS, query(name=name)))[0]

    def add_user(
        self, name: str, *, groups: Names = (), quota: int | None = None, role: str = "member",
        uid: int | None = None, gid: int | None = None, home: RemotePath | None = None,
        directories: Directories = (), reuse_id: bool = False,
    ) -> UserInfo:  # fmt: skip
        """Create a user with a home directory of at most `quota` bytes. Send the user the result's `password_url`.

        From then on, every client needs a token. If the cluster never had an admin token, the result has a new
        `admin_token`, which this client uses and stores as `dfs login` does. `reuse_id` allows the uid of a removed
        user, whose files the new one then owns.
        """
        body = _json(
            name=name, groups=_names(groups), quota=quota, role=role, uid=uid, gid=gid,
            home=None if home is None else _path(home), directories=_paths(directories), reuse_id=reuse_id,
        )  # fmt: skip
        return self._users(_change("POST", routes.USERS, "", body))[0]

    def import_users(self, file: LocalFile, *, reuse_id: bool = False) -> list[UserInfo]:
        """Create all users in a CSV file as `add_user` does, or none. `file` is a local path or a binary file."""
        data = Path(file).read_bytes() if isinstance(file, str | os.PathLike) else file.read()
        return self._users(_change("POST", routes.USERS_IMPORT, query(reuse_id=reuse_id), data))

    def set_user(
        self, name: str, *, groups: Names | None = None, add_groups: Names = (), remove_groups: Names = (),
        quota: int | Literal["none"] | None = None, role: str | None = None, gid: int | None = None,
        home: RemotePath | None = None, add_directories: Directories = (), remove_directories: Directories = (),
        disabled: bool | None = None, reset_password: bool = False,
    ) -> UserInfo:  # fmt: skip
        """Change what is given. `groups` replaces all groups. With `reset_password`, the result has a new link."""
        body = _json(
            groups=None if groups is None else _names(groups), add_groups=_names(add_groups),
            remove_groups=_names(remove_groups), quota=quota, role=role, gid=gid,
            home=None if home is None else _path(home), add_directories=_paths(add_directories),
            remove_directories=_paths(remove_directories), disabled=disabled, reset_password=reset_password,
        )  # fmt: skip
        return self._users(_change("PATCH", routes.USERS, query(name=name), body))[0]

    def disable_user(self, name: str) -> UserInfo:
        """Suspend a user's logins, tokens, S3 keys and links until `enable_user`."""
        return self.set_user(name, disabled=True)

    def enable_user(self, name: str) -> UserInfo:
        """Undo `disable_user`."""
        return self.set_user(name, disabled=False)

    def remove_user(self, name: str) -> None:
        """Remove a user with all tokens, S3 keys and links. The files stay."""
        self.transport.send(admin_request("DELETE", routes.USERS, query(name=name), done_codes=GONE))

    def groups(self) -> list[GroupInfo]:
        """List the groups in the order of their names."""
        return self._groups(admin_request("GET", routes.GROUPS))

    def group(self, name: str) -> GroupInfo:
        """Return one group."""
        return self._groups(admin_request("GET", routes.GROUPS, query(name=name)))[0]

    def add_group(
        self, name: str, *, directories: Directories = (), users: Names = (), gid: int | None = None,
        reuse_id: bool = False,
    ) -> GroupInfo:  # fmt: skip
        """Create a group. Its `directories` become team folders, with what is in them already."""
        body = _json(name=name, directories=_paths(directories), users=_names(users), gid=gid, reuse_id=reuse_id)
        return self._groups(_change("POST", routes.GROUPS, "", body))[0]

    def set_group(
        self, name: str, *, add_users: Names = (), remove_users: Names = (), add_directories: Directories = (),
        remove_directories: Directories = (), disabled: bool | None = None,
    ) -> GroupInfo:  # fmt: skip
        """Change what is given. A `disabled` group grants its members nothing."""
        body = _json(
            add_users=_names(add_users), remove_users=_names(remove_users), add_directories=_paths(add_directories),
            remove_directories=_paths(remove_directories), disabled=disabled,
        )  # fmt: skip
        return self._groups(_change("PATCH", routes.GROUPS, query(name=name), body))[0]

    def remove_group(self, name: str) -> None:
        """Remove a group. Its team folders stay."""
        self.transport.send(admin_request("DELETE", routes.GROUPS, query(name=name), done_codes=GONE))

    def uid_of(self, user: str) -> int:
        """Return a user's uid. Needs no admin token, but a member can look up only those who share a group."""
        return self.transport.call(admin_request("GET", routes.IDS, query(user=user)), int, "id")

    def gid_of(self, group: str) -> int:
        """Return a group's gid. Needs no admin token, but a member can look up only the own groups."""
        return self.transport.call(admin_request("GET", routes.IDS, query(group=group)), int, "id")

    def _groups(self, request: HttpRequest) -> list[GroupInfo]:
        return self.transport.call(request, list[GroupInfo], "groups")

    def _users(self, request: HttpRequest) -> list[UserInfo]:
        body = self.transport.call(request, dict)
        if token := body.get("admin_token"):
            self._log_in(token)
        base = urlsplit(self.transport.url)
        prefix = f"{base.scheme}://{base.netloc.rpartition('@')[2]}{base.path.rstrip('/')}/"  # without a password
        for user in body["users"]:
            user |= {"password_url": user["password_link"] and prefix + user["password_link"], "admin_token": token}
        return result_of(body["users"], list[UserInfo])

    def _log_in(self, token: str) -> None:
        self.transport.use_token(token)
        try:
            logins.store(self.transport.urls, logins.Login(token, is_admin=True))
        except OSError as error:
            log.warning("cannot store the cluster's first admin token, so keep the result's admin_token: %s", error)


def _change(method: str, route: str, text: str, body: bytes) -> HttpRequest:
    # The namenode stores no answer for a retry, because it may hold secrets.
    return admin_request(method, route, text, body=Body(body), repeat=Repeat.UNCHANGED, answer_timeout_s=LONG_ANSWER_S)


def _json(**fields: Any) -> bytes:
    try:
        return msgspec.json.encode(fields)
    except UnicodeEncodeError:
        raise ValueError("the names and directories of users and groups must be valid UTF-8") from None


def _names(names: Names) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


def _path(path: RemotePath) -> str:
    return os.fsdecode(remote_paths.absolute(path))


def _paths(paths: Directories) -> list[str]:
    return [_path(paths)] if isinstance(paths, str | bytes) or not isinstance(paths, Iterable) else [*map(_path, paths)]
