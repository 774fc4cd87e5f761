"""Scopes with several directories, the rights that a user's token gets, and their cache."""

from __future__ import annotations

import asyncio
import sys
from random import Random

import pytest
from msgspec.structs import replace

from dfslib.errors import NoToken, RightsChanged
from dfslib.model import Rights, UserRole
from dfslib.namenode.access.app import insert_token
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.logins.records import start_login
from dfslib.namenode.access.principal_cache import PrincipalCache
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import ANYBODY
from dfslib.namenode.operations.queries import GetAttr
from dfslib.namenode.operations.scope import WHOLE, Scope
from dfslib.namenode.operations.service import Service
from dfslib.runtime.system import EXECUTOR
from dfslib.security.keys import root_of
from dfslib.security.tokens import Token
from dfslib.tree import keys, users
from dfslib.tree.accounts import NewUser, create_user
from dfslib.tree.create import make_root
from dfslib.tree.operations.places import ByPath, followed
from dfslib.tree.operations.targets import parse_target
from dfslib.tree.tokens import TokenRecord, delete_token, had_admin
from tests.fixtures.memory_engine import MemoryEngine


class World:
    """A store whose users each have a token that expires at second 100."""

    def __init__(self):
        self.engine, self.now_s = MemoryEngine(EXECUTOR), 1
        self.clients = Clients(self.engine, root_of(b"root"), lambda: self.now_s * 10**9, demanded=None)
        self.engine.watch(self.clients.cache.committed)
        self.service = Service(self.engine, lambda: 1, lambda: 1, self.clients)
        self.change(lambda txn: make_root(txn, 1))

    def change(self, run):
        return asyncio.run(self.engine.transact(run))

    def add(self, name):
        def run(txn):
            user = create_user(txn, NewUser(name=name), 1)
            wanted = TokenRecord("", b"", Rights.ADMIN, (), 1, 100, account=user.id)
            return insert_token(txn, wanted, Random(name), 1)[0]

        return self.change(run)

    def set(self, name, **fields):
        self.change(lambda txn: users.put_user(txn, replace(users.get_user(txn, name), **fields)))

    def stat(self, who, path):
        return self.service.look(GetAttr(ByPath(parse_target(path), followed)), Context(who=who))


def test_a_scope_keeps_only_its_outermost_directories():
    scope = Scope.of([(b"t", b"a", b"x"), (b"t", b"ab"), (b"t", b"a"), (b"h",)])
    assert scope.paths == [b"/h", b"/t/a", b"/t/ab"]
    assert Scope.of([(b"h",), ()]) == WHOLE
    assert [scope.contains(path) for path in ([], [b"t"], [b"t", b"a"], [b"t", b"abc"])] == [False, False, True, False]
    assert [scope.is_below(path) for path in ([], [b"t"], [b"t", b"a"], [b"x"])] == [True, True, False, False]
    assert scope.narrowed((b"t",)).paths == [b"/t/a", b"/t/ab"]
    assert scope.narrowed((b"h", b"x")).paths == [b"/h/x"]
    assert scope.narrowed((b"x",)) == Scope(()) != WHOLE


def test_a_request_in_progress_fails_only_if_its_user_has_lost_a_right():
    world = World()
    token = world.add("ann")
    first = world.clients.who(token)
    world.set("ann", directories=((b"teams",),))
    assert world.stat(first, "/home/ann").is_dir
    assert not world.clients.is_valid(first)  # a mount must still reconnect, to see the new directory
    second = world.clients.who(token)
    world.set("ann", directories=())
    with pytest.raises(RightsChanged):
        world.stat(second, "/home/ann")


def test_a_login_with_the_id_of_a_revoked_token_does_not_revive_its_sessions():
    world = World()
    world.add("ann")
    wanted = TokenRecord("", b"", Rights.ADMIN, (), 1)
    mount = world.clients.who(world.change(lambda txn: insert_token(txn, wanted, Random(1), 1)[0]))
    world.change(lambda txn: delete_token(txn, mount.token))
    world.change(lambda txn: start_login(txn, users.get_user(txn, "ann"), Token(mount.token, b"chosen"), "", 100, 1))
    assert not world.clients.is_valid(mount)
    with pytest.raises(NoToken, match="revoked"):
        world.stat(mount, "/")


def test_a_members_token_never_counts_as_an_admins():
    world = World()
    assert world.clients.who(world.add("ann")).rights is Rights.WRITE
    assert not world.engine.read(had_admin)


def test_the_cache_follows_users_tokens_and_the_clock():
    world = World()
    assert world.clients.for_files("") is ANYBODY
    token = world.add("ann")
    with pytest.raises(NoToken, match="requires a token"):
        world.clients.for_files("")
    assert world.clients.for_files(token) is world.clients.for_files(token)
    world.set("ann", role=UserRole.ADMIN)
    who = world.clients.for_files(token)
    assert (who.rights, who.is_bound) == (Rights.ADMIN, False)
    world.now_s = 100
    with pytest.raises(NoToken, match="expired"):
        world.clients.for_files(token)
    world.now_s = 1
    world.change(lambda txn: delete_token(txn, who.token))
    with pytest.raises(NoToken, match="revoked"):
        world.clients.for_files(token)


def test_the_cache_drops_what_was_read_before_a_commit():
    cache = PrincipalCache(lambda: 0)

    def read_during_commit():
        cache.committed([(None, {keys.user(1): None})])
        return ANYBODY, None

    assert cache.load("token", read_during_commit) is ANYBODY
    assert cache.find("token") is None


@pytest.mark.slow
def test_a_request_costs_the_same_with_a_thousand_users():
    world = World()
    token = world.add("ann")

    def calls():
        events = []
        sys.setprofile(lambda frame, event, argument: events.append(event))
        try:
            world.stat(world.clients.who(token), "/home/ann")
        finally:
            sys.setprofile(None)
        return events.count("call")

    calls()
    alone = calls()
    for number in range(1000):
        world.add(f"user{number}")
    assert calls() == alone
