"""The limits on guesses, hashing and logins, and what makes an ID token valid."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from random import Random
from urllib.parse import parse_qs, urlsplit

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server
from argon2 import PasswordHasher
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey

from dfslib.config import ConfigError, load_for
from dfslib.errors import AccessDenied, LimitReached, NoToken, Unavailable
from dfslib.model import UserRole
from dfslib.namenode.access.logins import hashing, records
from dfslib.namenode.access.logins.guesses import Guesses, guesser_of
from dfslib.namenode.access.logins.identities import check_oidc_settings, person_of
from dfslib.namenode.access.logins.links import LINK_TTL_S, issue_password_link
from dfslib.namenode.access.logins.passwords import Attempt, Passwords, still
from dfslib.namenode.access.logins.provider import Provider
from dfslib.runtime.clocks import Clock
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tasks import Tasks
from dfslib.tree import users
from dfslib.tree.tokens import scan_tokens, scan_tokens_of
from tests.fixtures.memory_engine import MemoryEngine

PASSWORD = "correct horse battery"
ANN = users.UserRecord(1, "ann", 70000, 70000, (b"home", b"ann"), 0)
RIGHT = Attempt("ann", PASSWORD, "192.0.2.1")


class CheapHasher(PasswordHasher):
    checks = 0

    def verify(self, stored, password):
        self.checks += 1
        return super().verify(stored, password)


class World:
    def __init__(self, hasher):
        self.hasher, self.now_s, self.chance = hasher, 1000.0, Random(1)
        self.engine = MemoryEngine(SYSTEM.executor)
        clock = Clock(lambda: int(self.now_s * 1e9), lambda: self.now_s)
        self.passwords = Passwords(self.engine, Tasks(), clock, self.chance)

    async def link(self):
        made = await self.engine.transact(lambda txn: issue_password_link(txn, 1, self.chance, int(self.now_s * 1e9)))
        return made.partition("=")[2]

    async def start(self):
        await self.engine.transact(lambda txn: users.put_user(txn, ANN))
        await self.passwords.set_by_link(await self.link(), PASSWORD)

    async def outcomes(self, attempts):
        found = await asyncio.gather(*map(self.passwords.check, attempts), return_exceptions=True)
        return [type(one) for one in found]


@pytest.fixture
def run(monkeypatch):
    hasher = CheapHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(hashing, "_ARGON2", hasher)
    monkeypatch.setattr(hashing, "_OF_NOBODY", hasher.hash("of nobody"))

    async def in_world(test):
        world = World(hasher)
        await world.start()
        await test(world)

    return lambda test: asyncio.run(in_world(test))


def test_repeated_password_is_hashed_once_and_is_no_new_guess(run):
    async def test(world):
        for _ in range(2):
            assert await world.outcomes([RIGHT] * 100) == [users.UserRecord] * 100
            assert await world.outcomes([RIGHT._replace(password="stale")] * 100) == [NoToken] * 100
        assert world.hasher.checks == 2

    run(test)


def test_unknown_name_costs_a_hash_and_is_limited_alike(run):
    async def test(world):
        for name in ("ann", "nobody"):
            attempts = [Attempt(name, str(guess), "192.0.2.9") for guess in range(12)]
            assert await world.outcomes(attempts) == [NoToken] * 10 + [LimitReached] * 2
        assert world.hasher.checks == 20

    run(test)


def test_stranger_blocks_neither_another_address_nor_for_good(run):
    async def test(world):
        for guess in range(600):
            world.now_s += 1
            await world.outcomes([Attempt("ann", f"{guess} {more}", "192.0.2.9") for more in range(2)])
        assert world.hasher.checks <= 10 + 600 / 30
        assert await world.outcomes([RIGHT]) == [users.UserRecord]
        world.now_s += 30
        assert await world.outcomes([RIGHT._replace(address="192.0.2.9")]) == [users.UserRecord]

    run(test)


def test_many_addresses_share_the_limit_of_a_name_but_spare_a_remembered_client(run):
    async def test(world):
        await world.passwords.check(RIGHT)
        attempts = [Attempt("ann", "guess", f"198.51.100.{host}") for host in range(60)]
        assert await world.outcomes(attempts) == [NoToken] * 50 + [LimitReached] * 10
        assert await world.outcomes([RIGHT]) == [users.UserRecord]
        await world.outcomes([RIGHT._replace(password=str(guess)) for guess in range(10)])
        assert await world.outcomes([RIGHT]) == [LimitReached]  # those were compared with it, so they count

    run(test)


def test_known_webdav_client_has_its_own_limit_behind_a_shared_address(run):
    async def test(world):
        own, second = RIGHT._replace(fingerprint="own"), RIGHT._replace(fingerprint="second")
        for attempt in (own, second, own):
            await world.passwords.check(attempt)
        assert world.hasher.checks == 1
        guesses = [RIGHT._replace(password=str(guess), fingerprint=str(guess)) for guess in range(12)]
        assert await world.outcomes(guesses) == [NoToken] * 10 + [LimitReached] * 2
        assert await world.outcomes([own, second]) == [users.UserRecord] * 2
        assert await world.outcomes([RIGHT._replace(fingerprint="stranger")]) == [LimitReached]
        guesses = [own._replace(password=str(guess)) for guess in range(12)]
        assert await world.outcomes(guesses) == [NoToken] * 10 + [LimitReached] * 2
        assert await world.outcomes([own, second]) == [LimitReached, users.UserRecord]
        await world.passwords.set_by_link(await world.link(), f"new {PASSWORD}")
        assert await world.outcomes([second]) == [LimitReached]

    run(test)


def test_one_address_cannot_try_all_names():
    guesses = Guesses(lambda: 0.0)
    for number in range(60):
        guesses.charge(guesser_of(f"user{number}", f"2001:db8::{number}"))
    with pytest.raises(LimitReached):
        guesses.charge(guesser_of("another", "2001:db8::ffff"))


def test_queue_is_bounded(run):
    async def test(world):
        attempts = [Attempt(f"user{host}", "guess", f"198.51.100.{host}") for host in range(hashing.QUEUE_MAX + 5)]
        assert await world.outcomes(attempts) == [NoToken] * hashing.QUEUE_MAX + [LimitReached] * 5
        assert await world.outcomes([RIGHT]) == [users.UserRecord]

    run(test)


def test_reset_during_a_check_defeats_it(run):
    async def test(world):
        checked = await world.passwords.check(RIGHT)
        await world.link()
        with pytest.raises(NoToken):
            world.engine.read(lambda txn: still(txn, checked))

    run(test)


def test_link_expires_and_only_one_of_two_uses_wins(run):
    async def test(world):
        link = await world.link()
        uses = (world.passwords.set_by_link(link, f"{PASSWORD} {number}") for number in range(2))
        assert [type(one) for one in await asyncio.gather(*uses, return_exceptions=True)] == [type(ANN), LimitReached]
        link = await world.link()
        world.now_s += LINK_TTL_S
        with pytest.raises(AccessDenied):
            await world.passwords.set_by_link(link, PASSWORD)

    run(test)


def test_logins_of_a_user_are_bounded_and_expire(run):
    async def test(world):
        async def log_in(now_s):
            def start(txn):
                return records.start_login(txn, ANN, records.unused_token(txn, world.chance)[1], "", 1000, now_s)

            return (await world.engine.transact(start)).id

        def stored():
            own = world.engine.read(lambda txn: {one.id for one in scan_tokens_of(txn, ANN.id)})
            assert own == world.engine.read(lambda txn: {one.id for one in scan_tokens(txn)})
            return own

        made = [await log_in(now_s) for now_s in range(records.LOGINS_MAX + 3)]
        assert stored() == set(made[3:])
        last = await log_in(5000)
        assert stored() == {last}

    run(test)


def settings(**more):
    given = {"ISSUER": "https://login.example.org", "CLIENT_ID": "dfs", "REDIRECT_URL": "https://files.example.org/"}
    given |= {"USER_GROUPS": "staff"} | more
    return load_for("namenode", {"DFS_DB_PATH": "db", **{f"DFS_OIDC_{name}": text for name, text in given.items()}})


@pytest.mark.parametrize("wrong", [{"USER_GROUPS": ""}, {"ISSUER": ""}, {"ADMIN_GROUPS": "*"}])
def test_partial_or_unsafe_settings_are_refused(wrong):
    check_oidc_settings(settings())
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        check_oidc_settings(settings(**wrong))


@pytest.mark.parametrize(
    ("claims", "more", "is_allowed", "role"),
    [
        ({"groups": "staff"}, {}, True, None),
        ({"groups": ["/guests/staff", 7, "Staff"]}, {"ADMIN_GROUPS": "it"}, False, UserRole.MEMBER),
        ({}, {"USER_GROUPS": "*"}, True, None),
        ({"groups": ["*"]}, {}, False, None),
        ({"realm": {"roles": ["it"]}}, {"GROUPS_CLAIM": "realm.roles", "ADMIN_GROUPS": "it"}, True, UserRole.ADMIN),
    ],
)
def test_claims_decide_admission_and_role(claims, more, is_allowed, role):
    person = person_of({"iss": "issuer", "sub": "1", **claims}, settings(**more))
    assert (person.is_allowed, person.role) == (is_allowed, role)


KEY, FOREIGN_KEY = (ECKey.generate_key(parameters={"kid": "1"}) for _ in range(2))
SHARED_KEY = OctKey.import_key(b"a shared key that is long enough!", {"kid": "2"})


@asynccontextmanager
async def faulty_provider(answers):
    """Serve `answers` by path on loopback. A real provider cannot be made to send wrong tokens."""

    async def answer(request):
        return web.json_response(answers[request.path])

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", answer)
    async with Server(app, host="127.0.0.1") as server:
        url = str(server.make_url("")).rstrip("/")
        answers["/keys"] = {"keys": [KEY.as_dict(private=False), SHARED_KEY.as_dict()]}
        answers["/.well-known/openid-configuration"] = {
            "issuer": url, "authorization_endpoint": f"{url}/auth", "token_endpoint": f"{url}/token",
            "jwks_uri": f"{url}/keys", "userinfo_endpoint": f"{url}/me",
        }  # fmt: skip
        yield url


async def claims_from(changes=None, key=KEY, subject="1"):
    answers = {"/me": {"sub": subject, "groups": ["staff"], "iss": "another"}}
    async with faulty_provider(answers) as url:
        provider = Provider(settings(ISSUER=url), Clock(lambda: 1000 * 10**9, lambda: 0.0), Random(1))
        begun = await provider.start()
        (nonce,) = parse_qs(urlsplit(begun.url).query)["nonce"]
        claims = {"iss": url, "sub": "1", "aud": "dfs", "iat": 1000, "exp": 1060, "nonce": nonce} | (changes or {})
        header = {"alg": "HS256" if key is SHARED_KEY else "ES256", "kid": key.kid}
        answers["/token"] = {"access_token": "access", "id_token": jwt.encode(header, claims, key)}
        return url, await provider.claims("code", begun.verifier)


def test_valid_id_token_is_completed_by_the_user_information():
    url, claims = asyncio.run(claims_from())
    assert (claims["iss"], claims["groups"]) == (url, ["staff"])


@pytest.mark.parametrize(
    "fault",
    [
        *({"changes": {name: "other"}} for name in ("iss", "aud", "nonce", "azp", "at_hash")),
        {"changes": {"exp": 500}},
        {"changes": {"sub": ""}},
        {"key": FOREIGN_KEY},
        {"key": SHARED_KEY},
        {"subject": "2"},
    ],
)
def test_wrong_id_token_is_refused(fault):
    with pytest.raises(Unavailable, match=r"ID token|another user"):
        asyncio.run(claims_from(**fault))
