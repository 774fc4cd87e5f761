"""Threads that may have gone on along a path, on the second attempt of a call, behind a name that was missing.

Where the kernel had that name, it asks for it once more (fuse_dentry_revalidate), and goes on if the name is back.
ESTALE would then reach the program. But that looks the same as the thread's next system call, which must be refused for
an old name. So it is taken for a first attempt, of which the names from there down are not suspect: they are asked of
the namenode, and the kernel may not keep them, so that no call can pass them without asking.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from dfslib.model import InodeId
from dfslib.vfs.cache.dentries import Asked, Name
from dfslib.vfs.filesystem import Caller, Handle


@dataclass
class _Way:
    """`handle`: by which the file at its end is kept."""

    asked: dict[InodeId, Name] = field(default_factory=dict)
    handle: Handle | None = None
    until_s: float = 0.0


class ResumedWays:
    """`monotonic`: seconds. `release`: what is kept open is needed no more. `life_s`: of a way, behind its last
    lookup; nothing tells that a stat(2) has ended."""

    def __init__(self, monotonic: Callable[[], float], release: Callable[[Handle], None], life_s: float) -> None:
        self._life_s = life_s
        self._monotonic = monotonic
        self._release = release
        self._ways: dict[Caller, _Way] = {}
        self._passing: Counter[InodeId] = Counter()

    def asked(self, caller: Caller) -> Asked:
        """What the caller has found on such a way, and by which names. Empty for who is on none."""
        way = self._ways.get(caller)
        return {} if way is None else way.asked

    def include(self, ino: InodeId) -> bool:
        """Whether it lies on one: then the kernel may not keep a name of it."""
        return ino in self._passing

    def step(self, caller: Caller, name: Name, ino: InodeId, handle: Handle | None) -> None:
        """The caller's way begins, or goes on, with this name."""
        way = self._ways.setdefault(caller, _Way())
        if way.handle is not None:
            self._release(way.handle)
        if ino not in way.asked:
            self._passing[ino] += 1
        way.asked[ino], way.handle, way.until_s = name, handle, self._monotonic() + self._life_s

    def looks_into(self, caller: Caller, directory: InodeId) -> None:
        """A lookup comes. The caller's way ends, unless it has led there last."""
        if (way := self._ways.get(caller)) is not None and directory != next(reversed(way.asked)):
            self.end(caller)

    def end(self, caller: Caller) -> None:
        if (way := self._ways.pop(caller, None)) is not None:
            self._passing -= Counter(way.asked.keys())
            if way.handle is not None:
                self._release(way.handle)

    def expire(self) -> None:
        for caller in [caller for caller, way in self._ways.items() if way.until_s <= self._monotonic()]:
            self.end(caller)
