"""Hashes passwords with Argon2id, one at a time and outside the event loop."""

from __future__ import annotations

import asyncio
import unicodedata
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from argon2 import PasswordHasher
from argon2.exceptions import VerifyMismatchError

from dfslib.errors import InvalidArgument, LimitReached
from dfslib.runtime.tasks import Tasks
from dfslib.security.tokens import is_token

T = TypeVar("T")

PASSWORD_MIN: Final = 12
PASSWORD_MAX: Final = 256
QUEUE_MAX: Final = 64
"""About ten seconds of work, which is less than clients and gateways wait."""
_RESERVED: Final = 8
"""Further places in the queue, for clients that strangers must not crowd out."""
_DISTINCT_MIN: Final = 5
_ARGON2: Final = PasswordHasher(time_cost=3, memory_cost=64 << 10, parallelism=1)
"""The second choice of RFC 9106, section 4, in one thread. It takes 64 MiB."""
_OF_NOBODY: Final = (
    f"$argon2id$v=19$m={_ARGON2.memory_cost},t={_ARGON2.time_cost},p={_ARGON2.parallelism}${'A' * 22}${'A' * 43}"
)
"""A hash that no password has. Checking it takes as long as checking a user's."""


def normal_password(text: str) -> str:
    """Return the form that is hashed. Keyboards encode accents differently, and pasting adds spaces and newlines."""
    return unicodedata.normalize("NFKC", text).lstrip("\ufeff").strip()


def valid_password(text: str, name: str) -> str:
    """Return the form to hash of a new password for the user `name`. Raises InvalidArgument."""
    password = normal_password(text)
    if not PASSWORD_MIN <= len(password) <= PASSWORD_MAX:
        raise InvalidArgument(f"a password must have {PASSWORD_MIN} to {PASSWORD_MAX} characters")
    if any(unicodedata.category(character) == "Cc" for character in password):
        raise InvalidArgument("a password cannot contain tabs, line breaks or other control characters")
    if len(set(password.lower().replace(name, ""))) < _DISTINCT_MIN:
        raise InvalidArgument("this password is too easy to guess: use several words that are not your name")
    if is_token(password):
        raise InvalidArgument("a password cannot look like a token, or begin with root_")
    return password


class Hasher:
    """Its methods raise LimitReached if the queue is full. Their tasks run to the end even if the client leaves."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._turn = asyncio.Lock()
        self._queued = 0

    def hash(self, password: str) -> asyncio.Task[str]:
        """Hash a new password. The client must have proved that it may set one."""
        return self._submit(partial(_ARGON2.hash, password), is_trusted=True)

    def verify(self, stored: str, password: str, *, is_trusted: bool) -> asyncio.Task[bool]:
        """Check a password against a hash, which is empty if there is no such user or password."""
        return self._submit(partial(_verify, stored or _OF_NOBODY, password), is_trusted=is_trusted)

    def _submit(self, work: Callable[[], T], *, is_trusted: bool) -> asyncio.Task[T]:
        if self._queued >= QUEUE_MAX + (_RESERVED if is_trusted else 0):
            raise LimitReached("too many logins are in progress: try again in a few seconds", retry_after_s=5)
        self._queued += 1
        return self._tasks.spawn(self._run(work), "password hash")

    async def _run(self, work: Callable[[], T]) -> T:
        try:
            async with self._turn:
                return await asyncio.to_thread(work)  # argon2 releases the GIL
        finally:
            self._queued -= 1


async def result_of(task: asyncio.Task[T]) -> T:
    """Wait for a task that other requests may share, without cancelling it if this request is cancelled."""
    await asyncio.wait([task])
    return task.result()


def _verify(stored: str, password: str) -> bool:
    try:
        return _ARGON2.verify(stored, password)
    except VerifyMismatchError:
        return False
