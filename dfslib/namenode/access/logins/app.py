"""The routes below `/login` with which users log in, log out and set their passwords."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from aiohttp import web
from msgspec.structs import asdict, replace

from dfslib.errors import AccessDenied, InvalidArgument, NotFound
from dfslib.namenode.access import cookies
from dfslib.namenode.access.admission import not_open, principal_of, shown_token
from dfslib.namenode.access.app import describe_login, token_body, token_name
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.logins import identities, records
from dfslib.namenode.access.logins.guesses import device_proof
from dfslib.namenode.access.logins.links import user_of_link
from dfslib.namenode.access.logins.passwords import Attempt, Passwords, still
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.namenode.history.snapshots.engine import change_tree
from dfslib.runtime.audit import audit
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.security.approvals import approval_code, read_approval_request
from dfslib.transfer.answers import answer_json
from dfslib.transfer.body import whole_body
from dfslib.tree.accounts import shown
from dfslib.tree.tokens import delete_token, find_token
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.tree.users import UserRecord, find_user_by_name, scan_users
from dfslib.wire import logins as wire
from dfslib.wire import routes
from dfslib.wire.messages import decode
from dfslib.wire.tokens import LoginBody, NewLoginBody

if TYPE_CHECKING:
    from dfslib.namenode.access.logins.provider import Provider

T = TypeVar("T")
W = TypeVar("W", bound=wire.LoginWish)

_BODY_MAX: Final = 16 << 10
"""Some providers' codes have several thousand characters."""
_NO_STORE: Final = {"Cache-Control": "no-store"}
_VERIFIER: Final = re.compile(r"[0-9a-f]{64}")


class LoginRoutes:
    def __init__(
        self,
        engine: MetadataEngine,
        clients: Clients,
        passwords: Passwords,
        cluster: Cluster,
        settings: Mapping[str, Any],
        ports: Ports,
    ) -> None:
        self._engine = engine
        self._clients = clients
        self._passwords = passwords
        self._settings = settings
        self._cluster = cluster
        self._clock = ports.clock
        self._chance = ports.chance
        self._provider: Provider | None = None
        if settings["DFS_OIDC_ISSUER"]:
            from dfslib.namenode.access.logins import provider  # Authlib would slow the start of every namenode

            self._provider = provider.Provider(settings, ports.clock, ports.chance)

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.LOGIN, self.describe),
            web.delete(routes.LOGIN, self.end),
            web.post(routes.LOGIN_PASSWORD, self.with_password),
            web.post(routes.LOGIN_LINK, self.describe_link),
            web.post(routes.LOGIN_NEW_PASSWORD, self.set_password),
            web.post(routes.LOGIN_OIDC_START, self.start_oidc),
            web.post(routes.LOGIN_OIDC, self.with_oidc),
            web.post(routes.LOGIN_APPROVE, self.approve),
        ]

    async def describe(self, request: web.Request) -> web.Response:
        """Describe the caller's login, and the ways to log in."""
        body = describe_login(shown_token(request), self._clients, self._cluster.state)
        body = replace(body, sso_url=self._settings["DFS_OIDC_REDIRECT_URL"])
        if body.status != "unchecked":
            body = self._engine.read(partial(_with_user, body))
        return answer_json(body, headers=_NO_STORE)

    async def with_password(self, request: web.Request) -> web.Response:
        asked = await _wish(request, wire.PasswordLogin)
        user = await self._passwords.check(_attempt(request, asked.user, asked.password, asked.device))
        return await self._log_in(request, asked, "password", lambda txn: still(txn, user))

    async def start_oidc(self, _: web.Request) -> web.Response:
        return answer_json(await self._required_provider().start(), headers=_NO_STORE)

    async def with_oidc(self, request: web.Request) -> web.Response:
        asked = await _wish(request, wire.OidcLogin)
        if not asked.code or not _VERIFIER.fullmatch(asked.verifier):
            raise InvalidArgument(f"give the provider's code, and the verifier from {routes.LOGIN_OIDC_START}")
        claims = await self._required_provider().claims(asked.code, asked.verifier)
        person = identities.person_of(claims, self._settings)
        if not person.is_allowed:
            await self._engine.transact(partial(identities.withdraw, person=person))
            raise AccessDenied(
                f"{person.name[:64]!r} is in none of the provider's groups that may use this cluster "
                "(DFS_OIDC_USER_GROUPS): ask an administrator"
            )

        def find(txn: Txn) -> UserRecord:
            return identities.user_of_person(txn, person, asked.link, self._clock.wall_ns())

        return await self._log_in(request, asked, "oidc", find)

    def _required_provider(self) -> Provider:
        if self._provider is None:
            raise NotFound("this cluster has no single sign-on: DFS_OIDC_ISSUER is not set")
        return self._provider

    async def _log_in(
        self, request: web.Request, wish: wire.LoginWish, method: str, find: Callable[[Txn], UserRecord]
    ) -> web.Response:
        """Start a login for the user that `find` returns in the same transaction."""
        ttl_s = records.BROWSER_TTL_S if wish.cookie else records.COMMAND_TTL_S

        def start(txn: Txn) -> tuple[UserRecord, NewLoginBody]:
            user = find(txn)
            text, token = records.unused_token(txn, self._chance)
            login = records.start_login(txn, user, token, wish.name, ttl_s, self._clock.wall_ns() // 10**9)
            device = device_proof(user) if user.password_hash else ""
            return user, NewLoginBody(token=text, device=device, **asdict(token_body(txn, login)))

        user, body = await self._engine.transact(partial(change_tree, start))  # a new user gets a home directory
        _audit(request, "login", user, method=method, token=body.id, role=user.role)
        if not wish.cookie:
            return answer_json(body, 201, _NO_STORE)
        return _with_device(request, cookies.answer_with_cookies(request, body.token), user)

    async def end(self, request: web.Request) -> web.Response:
        """End the caller's login. A token that is not a login stays valid, because others may use it too."""
        if self._cluster.state is not State.OPEN:  # this path is served earlier too, for its other methods
            raise not_open(self._cluster.state)
        login = self._clients.record_of(shown_token(request))
        if login is not None and login.is_login:
            await self._engine.transact(partial(delete_token, token_id=login.id))
            audit.info(event("logout", token=login.id, address=request.remote))
        return web.Response(status=204)

    async def describe_link(self, request: web.Request) -> web.Response:
        asked = await _body(request, wire.LinkRequest)
        user = self._engine.read(partial(user_of_link, secret=asked.link, now_ns=self._clock.wall_ns()))
        return answer_json(wire.UserNameBody(user.name), headers=_NO_STORE)

    async def set_password(self, request: web.Request) -> web.Response:
        asked = await _body(request, wire.NewPassword)
        if bool(asked.link) == bool(asked.user):
            raise InvalidArgument("give either `link`, or `user` and `old_password`")
        if asked.link:
            user = await self._passwords.set_by_link(asked.link, asked.password)
        else:
            own = self._clients.record_of(shown_token(request))
            old = _attempt(request, asked.user, asked.old_password, asked.device)
            user = await self._passwords.change(old, asked.password, "" if own is None else own.id)
        _audit(request, "password set", user, method="link" if asked.link else "password")
        body = wire.PasswordSetBody(user.name, device_proof(user))
        return _with_device(request, answer_json(body, headers=_NO_STORE), user)

    async def approve(self, request: web.Request) -> web.Response:
        asked, who = await _body(request, wire.Approval), principal_of(request)
        name = token_name(asked.name)
        if (token := read_approval_request(asked.request)) is None:
            raise InvalidArgument("this link is incomplete: copy the whole line that `dfs login` has printed")
        if re.sub(r"[\s-]", "", asked.code) != approval_code(token):
            raise InvalidArgument("this is not the code that `dfs login` has printed with this link")

        def start(txn: Txn) -> UserRecord:
            self._clients.require_valid(txn, who)
            own = find_token(txn, who.token) if who.token else None
            if own is None or not own.is_login:
                raise AccessDenied("only a logged-in user can approve a login: log in without a token")
            user = records.enabled_user(txn, own.account)
            records.start_login(txn, user, token, name, records.COMMAND_TTL_S, self._clock.wall_ns() // 10**9)
            return user

        user = await self._engine.transact(start)
        _audit(request, "login", user, method="approval", token=token.id, role=user.role)
        return web.Response(status=204)


def _with_user(body: LoginBody, txn: ReadTxn) -> LoginBody:
    user = find_user_by_name(txn, body.token.user) if body.token and body.token.user else None
    if user is None:
        return replace(body, has_users=next(scan_users(txn), None) is not None)
    return replace(body, has_users=True, home=shown(user.home), has_password=bool(user.password_hash))


async def _body(request: web.Request, kind: type[T]) -> T:
    cookies.page_path(request)  # a bad parameter must not use up a link or a code
    return decode(await whole_body(request, _BODY_MAX), kind)


async def _wish(request: web.Request, kind: type[W]) -> W:
    asked = await _body(request, kind)
    token_name(asked.name)
    return asked


def _attempt(request: web.Request, name: str, password: str, device: str) -> Attempt:
    return Attempt(name, password, request.remote or "", device or cookies.device_in_cookie(request))


def _with_device(request: web.Request, answer: web.Response, user: UserRecord) -> web.Response:
    if user.password_hash:
        cookies.set_device(request, answer, device_proof(user))
    return answer


def _audit(request: web.Request, what: str, user: UserRecord, **more: object) -> None:
    audit.info(event(what, user=user.name, address=request.remote, **more))
