"""The keys of passes for reading that a datanode accepts, as its namenode has told it. In memory alone: so no disk that
is stolen has one.

There are several while one takes the place of another (namenode/membership/reading_keys.py).
"""

from __future__ import annotations

from collections.abc import Sequence

from dfslib.errors import AccessDenied, Unavailable
from dfslib.security import access_tokens
from dfslib.security.access_tokens import ReadingKey


class ReadingKeys:
    """For any thread, once one has told it."""

    def __init__(self) -> None:
        self.names: list[str] = []
        """Of those that the namenode has told of last, in its order."""
        self._keys: Sequence[ReadingKey] = ()

    def told(self, keys: Sequence[ReadingKey], now_s: float) -> None:
        """Those that it does not tell of any more are accepted for as long as their passes last."""
        names = [key.name for key in keys]
        end_s = now_s + access_tokens.LONGEST_S
        others = [key._replace(until_s=key.until_s or end_s) for key in self._keys if key.name not in names]
        self._keys = [*keys, *(key for key in others if key.until_s > now_s)]
        self.names = names

    @property
    def used(self) -> bytes | None:
        """Passes are made with this one; None before it is told any."""
        return self._keys[0].key if self._keys else None

    def require_access_token(self, what: access_tokens.Scope, text: str, now_s: float) -> float:
        """Until when the pass is good. Raises AccessDenied; Unavailable where that cannot be known yet."""
        keys = [key for key in self._keys if not key.until_s or now_s < key.until_s]
        if not keys:
            raise Unavailable("this datanode has not joined the cluster since it started")
        refused: list[AccessDenied] = []
        for key in keys:
            try:
                end_s = access_tokens.require_access_token(key.key, what, text, now_s)
            except AccessDenied as error:
                refused.append(error)
            else:
                return min(end_s, key.until_s or end_s)
        raise refused[0]
