"""Remembers which principal a credential proves, so that a request for a file reads the metadata only once.

Use it only for requests that go on to an operation or query: `Clients.authorise` then checks the credential again in
the same snapshot as the files, and that read also checks that this namenode is still the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dfslib.namenode.operations.principal import Principal
from dfslib.tree import keys
from dfslib.tree.transactions.engine import Writes

_ENTRIES_MAX: Final = 10_000
"""As many as there can be tokens. Only valid credentials are stored."""
_KINDS: Final = (keys.TOKENS, keys.USERS[:1])

Credential = str | tuple[str, bytes]
"""A bearer token, which may be empty, or the id of an S3 key with the tag of its secret."""


class PrincipalCache:
    def __init__(self, wall_ns: Callable[[], int]) -> None:
        self._wall_ns = wall_ns
        self._entries: dict[Credential, tuple[Principal, int | None]] = {}
        """The principals, each with its expiry in Unix seconds."""

    def find(self, credential: Credential) -> Principal | None:
        if credential not in (entries := self._entries):
            return None
        who, expires_s = entries[credential]
        return who if expires_s is None or self._wall_ns() < expires_s * 10**9 else None

    def load(self, credential: Credential, read: Callable[[], tuple[Principal, int | None]]) -> Principal:
        """Store and return the principal that `read` returns with its expiry. Raises what that raises."""
        if len(self._entries) >= _ENTRIES_MAX:
            self.clear()
        entries = self._entries  # a commit during the read replaces it, and so discards the outdated entry
        entries[credential] = found = read()
        return found[0]

    def clear(self) -> None:
        self._entries = {}

    def committed(self, transactions: Sequence[tuple[object, Writes]]) -> None:
        """Forget everything if a token, user or group has changed. The engine calls this from any thread."""
        for _, writes in transactions:
            for key in writes:
                if key[:1] in _KINDS:
                    self.clear()
                    return
