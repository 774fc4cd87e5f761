"""The keys with which a datanode verifies access tokens for reading, as received from the namenode.

They are kept only in memory, so a stolen disk reveals none. Several are valid during a key rotation
(namenode/cluster/membership/reading_keys.py).
"""

from __future__ import annotations

from collections.abc import Sequence

from dfslib.errors import AccessDenied, Unavailable
from dfslib.security import access_tokens
from dfslib.security.access_tokens import ReadingKey


class ReadingKeys:
    """The keys that this datanode accepts for verifying read access tokens.

    One thread updates them; any thread may read them.
    """

    def __init__(self) -> None:
        self.names: list[str] = []
        """The names of the keys last received, in the namenode's order."""
        self._keys: Sequence[ReadingKey] = ()

    def update(self, keys: Sequence[ReadingKey], now_s: float) -> None:
        """Install the namenode's current keys. Dropped keys stay valid until their tokens have expired."""
        names = [key.name for key in keys]
        end_s = now_s + access_tokens.LONGEST_S
        others = [key._replace(until_s=key.until_s or end_s) for key in self._keys if key.name not in names]
        self._keys = [*keys, *(key for key in others if key.until_s > now_s)]
        self.names = names

    @property
    def used(self) -> bytes | None:
        """The key for signing new tokens, or None before any was received."""
        return self._keys[0].key if self._keys else None

    def require_access_token(self, what: access_tokens.Scope, text: str, now_s: float) -> float:
        """Verify an access token and return its expiry time. Raises AccessDenied, or Unavailable without any keys."""
        keys = [key for key in self._keys if not key.until_s or now_s < key.until_s]
        if not keys:
            raise Unavailable(
                "cannot verify the access token: this datanode has not joined the cluster since it started"
            )
        refused: list[AccessDenied] = []
        for key in keys:
            try:
                end_s = access_tokens.require_access_token(key.key, what, text, now_s)
            except AccessDenied as error:
                refused.append(error)
            else:
                return min(end_s, key.until_s or end_s)
        raise refused[0]
