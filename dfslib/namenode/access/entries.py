"""Lists the entries of a directory that a client may see."""

from __future__ import annotations

from collections.abc import AsyncIterator

from dfslib.model import Attr, Entry, InodeId
from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.steps import Steps
from dfslib.security.modes import LIST, may, require
from dfslib.tree.transactions.engine import MetadataEngine


class Entries:
    def __init__(self, engine: MetadataEngine, steps: Steps) -> None:
        self._engine = engine
        self._steps = steps

    def of(
        self, directory: Attr, who: Principal, after: bytes = b"", limit: int | None = None
    ) -> AsyncIterator[list[Entry]]:
        """Return pages of the entries that `who` may see, like Steps.list_entries.

        The caller has checked that `who` may reach the directory. Raises AccessDenied if it may not list it.
        """
        require(who.user, directory, LIST)
        found = self.ancestor_entries(directory.ino, who)
        if found is None:
            return self._steps.list_entries(directory.ino, after, limit)
        return _once([entry for entry in found if entry.name > after][:limit])

    def may_list(self, directory: Attr, who: Principal) -> bool:
        """Return whether the directory's mode lets `who` list it."""
        return may(who.user, directory, LIST)

    def ancestor_entries(self, directory: InodeId, who: Principal) -> list[Entry] | None:
        """Return the entries that a client may see in an ancestor of its scope, or None if no filter applies."""
        if not who.scope.is_limited:
            return None
        return self._engine.read(lambda txn: Bounds(txn, who.scope).ancestor_entries(directory, who.user))


async def _once(page: list[Entry]) -> AsyncIterator[list[Entry]]:
    if page:
        yield page
