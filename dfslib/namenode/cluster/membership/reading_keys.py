"""The key that signs read tokens, which all datanodes share, and its rotation.

A new key is first distributed. It signs tokens once every readable datanode has it, and the previous key is accepted
until its tokens have expired. The key rotates when the root key changes and whenever a datanode is revoked.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import lru_cache
from typing import Final

from dfslib.model import NodeId
from dfslib.security.access_tokens import LONGEST_S, ReadingKey
from dfslib.security.keys import Root, RootKey, derived
from dfslib.tree.approvals import GenerationRecord


class ReadingKeys:
    def __init__(self, root: Root, now_s: Callable[[], float]) -> None:
        self._root: Final = root
        self._now_s = now_s
        self._generation = GenerationRecord()
        self._retired: dict[str, ReadingKey] = {}
        self._known: dict[NodeId, frozenset[str]] = {}
        """The names of the keys that each datanode has."""
        self.used = self._newest
        """The key that signs new tokens."""

    @property
    def _newest(self) -> ReadingKey:
        return _key(self._root.first, self._generation.number)

    def opened(self, generation: GenerationRecord) -> None:
        """Load the generation number of the read key. Called when the metadata is opened and after each revocation."""
        self._generation = generation
        ends = [ended_ns / 1e9 + LONGEST_S for ended_ns in reversed(generation.ended_ns)]
        for back, until_s in enumerate(ends, 1):
            for root in self._root.keys:
                self._retire(_key(root, generation.number - back, until_s))
        if not self._known:  # every datanode must still join this process, and gets the keys then
            self.used = self._newest

    @property
    def all(self) -> list[ReadingKey]:
        """The keys that datanodes must accept, starting with the one in use."""
        now_s = self._now_s()
        self._retired = {name: key for name, key in self._retired.items() if key.until_s > now_s}
        found: dict[str, ReadingKey] = {}
        for key in (
            self.used,
            *(_key(root, self._generation.number) for root in self._root.keys),
            *self._retired.values(),
        ):
            found.setdefault(key.name, key)
        return list(found.values())

    def _retire(self, key: ReadingKey) -> None:
        known = self._retired.get(key.name, key)
        self._retired[key.name] = key if key.until_s >= known.until_s else known

    def record_known(self, node: NodeId, names: Collection[str]) -> None:
        """Record which keys a datanode has."""
        self._known[node] = frozenset(names)

    def forget(self, node: NodeId) -> None:
        self._known.pop(node, None)

    def lacks_used(self, node: NodeId) -> bool:
        return self.used.name not in self._known.get(node, ())

    def settle(self, readable: Callable[[], Iterable[NodeId]]) -> None:
        """Start signing read tokens with the newest key, if every readable datanode has received it."""
        newest = self._newest
        if newest.name != self.used.name and all(newest.name in self._known.get(node, ()) for node in readable()):
            self._retire(self.used._replace(until_s=self._now_s() + LONGEST_S))
            self.used = newest


@lru_cache(maxsize=1024)
def _key(root: RootKey, generation: int, until_s: float = 0.0) -> ReadingKey:
    """Derive a generation's read key. Cached, because every heartbeat needs it."""
    key = root.of_reading(generation)
    return ReadingKey(derived(key, "name")[:8].hex(), key, until_s)
