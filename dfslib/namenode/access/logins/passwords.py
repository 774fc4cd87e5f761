"""Checks and changes users' passwords.

A WebDAV client sends its password with every request, so outcomes are remembered under a keyed digest that includes the
stored hash. A new password therefore applies at once. A repeated wrong password is no new guess, so a device with an
old one costs nothing and locks nobody out. Every answer takes the same steps whether or not the user exists.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from functools import partial
from random import Random
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, LimitReached, NoToken
from dfslib.namenode.access.logins import records
from dfslib.namenode.access.logins.guesses import Guesser, Guesses, guesser_of
from dfslib.namenode.access.logins.hashing import Hasher, normal_password, result_of, valid_password
from dfslib.namenode.access.logins.links import user_of_link
from dfslib.namenode.access.principals import of_token
from dfslib.namenode.operations.principal import Principal
from dfslib.runtime.audit import audit
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.security.keys import mac
from dfslib.tree import users
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.tree.users import UserRecord

WRONG: Final = "the name or the password is wrong, or the user is disabled"
_REMEMBERED_MAX: Final = 20_000
"""Of right and of wrong passwords each. Together they take about 6 MB."""
_FINGERPRINTS_MAX: Final = 16
"""Of one user."""


class Attempt(NamedTuple):
    """A name and password as a client has sent them, with its address and its device proof (guesses.py).

    A WebDAV client has a `fingerprint` instead of a proof (gateway/webdav/fingerprints.py).
    """

    name: str
    password: str
    address: str
    device: str = ""
    fingerprint: str = ""

    def __repr__(self) -> str:
        return "<attempt>"  # people type passwords into the field for the name too


class _Question(NamedTuple):
    """An attempt, with the user that it names, the hash that it must match, and the key of its outcome.

    A WebDAV client that is not known yet has `if_right`: the key of its fingerprint, and of its outcome from then on.
    """

    user: UserRecord | None
    stored: str
    guesser: Guesser
    key: bytes
    if_right: tuple[bytes, bytes] | None = None


class _Recent:
    """A bounded set that forgets the keys that were used least recently."""

    def __init__(self, most: int = _REMEMBERED_MAX) -> None:
        self._most = most
        self._keys: OrderedDict[bytes, None] = OrderedDict()

    def has(self, key: bytes) -> bool:
        if is_known := key in self._keys:
            self._keys.move_to_end(key)
        return is_known

    def add(self, key: bytes) -> None:
        self._keys[key] = None
        if len(self._keys) > self._most:
            self._keys.popitem(last=False)


class Passwords:
    """Its checks raise NoToken for a wrong name or password, and LimitReached for too many guesses or logins."""

    def __init__(self, engine: MetadataEngine, tasks: Tasks, clock: Clock, chance: Random) -> None:
        self._engine = engine
        self._clock = clock
        self._chance = chance
        self._hasher = Hasher(tasks)
        self._guesses = Guesses(clock.monotonic_s)
        self._key = chance.randbytes(32)
        self._right = _Recent()
        self._wrong = _Recent()
        self._fingerprints: dict[int, _Recent] = {}
        """By user id, the WebDAV clients that have sent the right password."""
        self._changing: set[int] = set()
        self._running: dict[bytes, asyncio.Task[bool]] = {}

    async def check(self, attempt: Attempt) -> UserRecord:
        """Return the user as of the check. A transaction that relies on it must call `still`."""
        question = self._engine.read(partial(self._question, attempt))
        if (user := self._remembered(question)) is not None:
            return user
        task = self._running.get(question.key) or self._start(attempt, question)
        if not await result_of(task) or question.user is None:
            raise NoToken(WRONG)
        return self._accepted(question, question.user)

    def principal(self, attempt: Attempt) -> Principal | None:
        """Return the rights of a WebDAV client without waiting, or None if `admit` must run first."""

        def read(txn: ReadTxn) -> Principal | None:
            user = self._remembered(self._question(attempt, txn))
            login = None if user is None else records.password_login(txn, user)
            return None if login is None else of_token(txn, login)

        return self._engine.read(read)

    async def admit(self, attempt: Attempt) -> None:
        """Check a WebDAV client's password, so that `principal` can answer."""
        user = await self.check(attempt)

        def start(txn: Txn) -> None:
            records.start_password_login(txn, still(txn, user), self._chance, self._clock.wall_ns() // 10**9)

        if self._engine.read(partial(records.password_login, user=user)) is None:
            await self._engine.transact(start)

    async def change(self, old: Attempt, new: str, keeps_login: str) -> UserRecord:
        """Replace a password, and end the user's logins except the one with this id. Raises InvalidArgument too."""
        password = valid_password(new, users.normal_name(old.name))
        if password == normal_password(old.password):
            raise InvalidArgument("the new password is the same as the old one")
        user = await self.check(old)
        hashed = await self._hash(user, password)
        return await self._engine.transact(lambda txn: _store(txn, still(txn, user), hashed, keeps_login))

    async def set_by_link(self, link: str, new: str) -> UserRecord:
        """Set a password, and use up the link. Raises AccessDenied, InvalidArgument, LimitReached."""

        def find(txn: ReadTxn) -> UserRecord:
            return user_of_link(txn, link, self._clock.wall_ns())

        user = self._engine.read(find)
        hashed = await self._hash(user, valid_password(new, user.name))
        return await self._engine.transact(lambda txn: _store(txn, find(txn), hashed))

    async def _hash(self, user: UserRecord, password: str) -> str:
        """Hash a new password. A user gets one place in the queue, so that nobody can fill it."""
        if user.id in self._changing:
            raise LimitReached("this password is being changed already: try again in a moment")
        task = self._hasher.hash(password)
        self._changing.add(user.id)
        task.add_done_callback(lambda _: self._changing.remove(user.id))
        return await result_of(task)

    def _question(self, attempt: Attempt, txn: ReadTxn) -> _Question:
        user = users.find_user_by_name(txn, attempt.name)
        stored = "" if user is None or user.is_disabled else user.password_hash
        guesser = guesser_of(attempt.name, attempt.address, user, attempt.device)
        if_right = None
        if attempt.fingerprint:
            fingerprint = mac(self._key, stored, attempt.fingerprint)
            key = mac(self._key, "known", stored, attempt.password)
            known = None if user is None else self._fingerprints.get(user.id)
            if known is not None and known.has(fingerprint):
                return _Question(user, stored, Guesser(fingerprint.hex()), key)
            if_right = fingerprint, key
        return _Question(user, stored, guesser, mac(self._key, guesser.client, stored, attempt.password), if_right)

    def _accepted(self, question: _Question, user: UserRecord) -> UserRecord:
        """Give a WebDAV client that has sent the right password a limit of its own, and return the user."""
        if question.if_right is not None:
            fingerprint, key = question.if_right
            self._fingerprints.setdefault(user.id, _Recent(_FINGERPRINTS_MAX)).add(fingerprint)
            self._right.add(key)
        return user

    def _remembered(self, question: _Question) -> UserRecord | None:
        """Return the user if the password is known to be right, or None if it must be hashed."""
        self._guesses.require_left(question.guesser)  # or guesses at the remembered passwords would be unlimited
        if self._wrong.has(question.key):
            raise NoToken(WRONG)
        if question.user is None or not self._right.has(question.key):
            return None
        return self._accepted(question, question.user)

    def _start(self, attempt: Attempt, question: _Question) -> asyncio.Task[bool]:
        guesser = question.guesser
        self._guesses.charge(guesser)
        password = normal_password(attempt.password)
        task = self._hasher.verify(question.stored, password, is_trusted=guesser.is_known_device)
        self._running[question.key] = task
        task.add_done_callback(partial(self._finish, question, attempt.address))
        return task

    def _finish(self, question: _Question, address: str, task: asyncio.Task[bool]) -> None:
        del self._running[question.key]
        if task.cancelled() or task.exception() is not None:  # the task's owner logs the error
            return
        if task.result():
            self._guesses.refund(question.guesser)
            self._right.add(question.key)
        else:
            self._wrong.add(question.key)
            name = "(unknown)" if question.user is None else question.user.name
            audit.info(event("wrong password", user=name, address=address))


def still(txn: ReadTxn, checked: UserRecord) -> UserRecord:
    """Return the current record of a user whose password was checked. Raises NoToken if that has changed since."""
    user = users.find_user(txn, checked.id)
    if user is None or user.is_disabled or user.password_hash != checked.password_hash:
        raise NoToken(WRONG)
    return user


def _store(txn: Txn, user: UserRecord, hashed: str, keeps_login: str = "") -> UserRecord:
    """Make a password the user's only way to log in."""
    changed = replace(user, password_hash=hashed, identity=None, link_digest=b"", link_expires_s=0)
    users.put_user(txn, changed)
    records.end_logins(txn, user.id, but=keeps_login)
    return changed
