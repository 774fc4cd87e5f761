"""`/cluster/users`, `/cluster/groups` and `/cluster/ids`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, TypeVar

import msgspec
from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import DfsError, InvalidArgument
from dfslib.model import Rights
from dfslib.namenode.access.admission import log_action, principal_of
from dfslib.namenode.access.app import insert_token
from dfslib.namenode.access.logins.links import issue_password_link
from dfslib.namenode.operations import accounts
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.table import Sessions
from dfslib.transfer.answers import answer_json
from dfslib.transfer.body import whole_body
from dfslib.tree import users
from dfslib.tree.accounts import Unshared, create_group, share_contents
from dfslib.tree.tokens import TokenRecord, had_admin
from dfslib.tree.transactions.engine import MetadataReader, ReadTxn, Txn
from dfslib.tree.users import GroupRecord, UserRecord
from dfslib.wire import routes, user_csv
from dfslib.wire.api import allowed
from dfslib.wire.messages import decode
from dfslib.wire.params import Params
from dfslib.wire.users import (
    GroupChange,
    GroupsBody,
    IdBody,
    NewGroupRequest,
    NewUserRequest,
    UserBody,
    UserChange,
    UsersBody,
)

T = TypeVar("T")

_BODY_MAX: Final = 512 << 10
_SECRET: Final = {"Cache-Control": "no-store"}
_Row = tuple[int, NewUserRequest]
"""A user to create, with its line in a file, or 0."""


class UserRoutes:
    def __init__(self, engine: MetadataReader, service: Service, sessions: Sessions, chance: Random) -> None:
        self._engine = engine
        self._service = service
        self._sessions = sessions
        self._chance = chance

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.USERS, self.list_users),
            web.post(routes.USERS, self.add_user),
            web.patch(routes.USERS, self.change_user),
            web.delete(routes.USERS, self.remove_user),
            web.post(routes.USERS_IMPORT, self.import_users),
            web.get(routes.GROUPS, self.list_groups),
            web.post(routes.GROUPS, self.add_group),
            web.patch(routes.GROUPS, self.change_group),
            web.delete(routes.GROUPS, self.remove_group),
            web.get(routes.IDS, self.find_id),
        ]

    async def list_users(self, request: web.Request) -> web.Response:
        name = _params(request, routes.USERS).text("name")

        def read(txn: ReadTxn) -> list[UserBody]:
            found = users.scan_users(txn) if name is None else [users.get_user(txn, name)]
            return [accounts.describe_user(txn, user) for user in sorted(found, key=lambda user: user.name)]

        return answer_json(UsersBody(await asyncio.to_thread(self._engine.read, read)))

    async def add_user(self, request: web.Request) -> web.Response:
        _params(request, routes.USERS)
        return await self._add(request, [(0, decode(await whole_body(request, _BODY_MAX), NewUserRequest))])

    async def import_users(self, request: web.Request) -> web.Response:
        reuse_id = _params(request, routes.USERS_IMPORT).flag("reuse_id")
        rows = await asyncio.to_thread(user_csv.parse_users, await whole_body(request, user_csv.BYTES_MAX))
        return await self._add(request, [(line, replace(wanted, reuse_id=reuse_id)) for line, wanted in rows])

    async def _add(self, request: web.Request, rows: Sequence[_Row]) -> web.Response:
        def add(txn: Txn) -> UsersBody:
            now_ns, added = self._service.now_ns(), {}
            # Rows with numbers of their own go first, so that none of those is chosen for another row.
            for line, wanted in sorted(rows, key=lambda row: (row[1].uid is None, row[1].gid is None)):
                try:
                    user = accounts.add_user(txn, wanted, self._sessions.leased_among, now_ns)
                except DfsError as error:
                    raise (type(error)(f"line {line}: {error}") if line else error) from None
                added[line] = self._with_link(txn, user, now_ns)
            return UsersBody([added[line] for line, _ in rows], self._first_admin_token(txn, now_ns))

        body = await self._transact(add, sets_quota=any(wanted.quota for _, wanted in rows))
        for user in body.users:
            log_action(request, "add-user", name=user.name, uid=user.uid, role=user.role, groups=",".join(user.groups))
        return answer_json(body, 201, _SECRET)

    def _first_admin_token(self, txn: Txn, now_ns: int) -> str | None:
        """Create an admin token if there never was one, or the first user would lock the administrator out."""
        if had_admin(txn):
            return None
        wanted = TokenRecord("", b"", Rights.ADMIN, (), now_ns // 10**9, name="administrator")
        return insert_token(txn, wanted, self._chance, now_ns)[0]

    def _with_link(self, txn: Txn, user: UserRecord, now_ns: int) -> UserBody:
        link = issue_password_link(txn, user.id, self._chance, now_ns)
        return replace(accounts.describe_user(txn, users.get_user(txn, user.name)), password_link=link)

    async def change_user(self, request: web.Request) -> web.Response:
        name, change = _name(request, routes.USERS), decode(await whole_body(request, _BODY_MAX), UserChange)

        def apply(txn: Txn) -> UserBody:
            now_ns = self._service.now_ns()
            user = accounts.change_user(txn, name, change, self._sessions.leased_among, now_ns)
            return self._with_link(txn, user, now_ns) if change.reset_password else accounts.describe_user(txn, user)

        user = await self._transact(apply, sets_quota=change.quota is not None)
        log_action(request, "set-user", name=user.name, **_given(change))
        return answer_json(UsersBody([user]), headers=_SECRET)

    async def remove_user(self, request: web.Request) -> web.Response:
        user = await self._service.transact(partial(accounts.remove_user, name=_name(request, routes.USERS)))
        log_action(request, "remove-user", name=user.name, uid=user.uid)
        return web.Response(status=204)

    async def _transact(self, change: Callable[[Txn], T], *, sets_quota: bool) -> T:
        if not sets_quota:
            return await self._service.transact(change)
        try:
            with self._sessions.leases.paused():  # or a busy mount could get leases faster than they are recalled
                return await self._service.transact(change)
        finally:  # a cancelled transaction may still commit
            self._sessions.quotas_changed()

    async def list_groups(self, request: web.Request) -> web.Response:
        return await self._answer_groups(_params(request, routes.GROUPS).text("name"))

    async def add_group(self, request: web.Request) -> web.Response:
        _params(request, routes.GROUPS)
        wanted = decode(await whole_body(request, _BODY_MAX), NewGroupRequest)
        create = partial(create_group, text=wanted.name, gid=wanted.gid, reuses_id=wanted.reuse_id)
        change = GroupChange(add_users=wanted.users, add_directories=wanted.directories)
        return await self._answer_groups(await self._change_group(request, "add-group", create, change), 201)

    async def change_group(self, request: web.Request) -> web.Response:
        get = partial(users.get_group, name=_name(request, routes.GROUPS))
        change = decode(await whole_body(request, _BODY_MAX), GroupChange)
        return await self._answer_groups(await self._change_group(request, "set-group", get, change))

    async def _change_group(
        self, request: web.Request, action: str, get: Callable[[Txn], GroupRecord], change: GroupChange
    ) -> str:
        """Change a group, share what is in its added team folders, and return its name.

        If the sharing is interrupted, adding the same folder again finishes it.
        """

        def apply(txn: Txn) -> tuple[GroupRecord, list[Unshared]]:
            group = get(txn)
            return group, accounts.change_group(txn, group, change, self._service.now_ns())

        group, folders = await self._service.transact(apply)
        log_action(request, action, name=group.name, gid=group.gid, **_given(change))
        for folder in folders:
            stack = [folder]
            while stack:
                step = partial(share_contents, gid=group.gid, top=folder.ino, stack=stack)
                stack = await self._service.transact(partial(step, now_ns=self._service.now_ns()))
        return group.name

    async def remove_group(self, request: web.Request) -> web.Response:
        name = _name(request, routes.GROUPS)

        def remove(txn: Txn) -> GroupRecord:
            users.delete_group(txn, group := users.get_group(txn, name))
            return group

        group = await self._service.transact(remove)
        log_action(request, "remove-group", name=group.name, gid=group.gid)
        return web.Response(status=204)

    async def find_id(self, request: web.Request) -> web.Response:
        params, who = _params(request, routes.IDS), principal_of(request)
        user, group = params.text("user"), params.text("group")
        if (user is None) == (group is None):
            raise InvalidArgument("give either `user` or `group`")
        find = accounts.visible_gid if user is None else accounts.visible_uid
        return answer_json(IdBody(self._engine.read(partial(find, name=user or group or "", who=who))))

    async def _answer_groups(self, name: str | None, status: int = 200) -> web.Response:
        def read(txn: ReadTxn) -> GroupsBody:
            found = users.scan_groups(txn) if name is None else [users.get_group(txn, name)]
            return GroupsBody(accounts.describe_groups(txn, found))

        return answer_json(await asyncio.to_thread(self._engine.read, read), status)


def _params(request: web.Request, route: str) -> Params:
    method = "GET" if request.method == "HEAD" else request.method
    return Params(request.rel_url.raw_query_string, allowed(method, route))


def _name(request: web.Request, route: str) -> str:
    return _params(request, route).required("name").decode("utf-8", "replace")


def _given(change: UserChange | GroupChange) -> dict[str, object]:
    """Return the fields of a change that were set, for the audit log."""
    unset = type(change)()
    given = {name: value for name, value in msgspec.structs.asdict(change).items() if value != getattr(unset, name)}
    return {name: ",".join(value) if isinstance(value, list) else value for name, value in given.items()}
