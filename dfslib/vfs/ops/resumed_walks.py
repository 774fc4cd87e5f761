"""Tracks ESTALE retries whose path walk may have resumed past a name that was missing.

If the kernel had that name cached, it looks it up once more (fuse_dentry_revalidate) and continues if the name is back.
Another ESTALE would then reach the program. But this looks the same as the thread's next system call, which must be
refused if it uses an old name. So it counts as a first attempt whose names from there down are fresh: they are looked
up at the namenode, and the kernel may not cache them, so no call can pass them without a lookup.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from dfslib.model import InodeId
from dfslib.runtime.clocks import Clock
from dfslib.vfs.cache.dentries import FreshNames, Name
from dfslib.vfs.filesystem import Caller, Handle


@dataclass
class _Walk:
    """One resumed walk. `handle` holds open the file at its end."""

    asked: dict[InodeId, Name] = field(default_factory=dict)
    handle: Handle | None = None
    until_s: float = 0.0


class ResumedWalks:
    """The resumed walks, by thread. `release` closes a handle that is no longer needed.

    A walk expires `life_s` after its last lookup, because the end of a stat(2) cannot be detected.
    """

    def __init__(self, clock: Clock, release: Callable[[Handle], None], life_s: float) -> None:
        self._life_s = life_s
        self._monotonic = clock.monotonic_s
        self._release = release
        self._walks: dict[Caller, _Walk] = {}
        self._passing: Counter[InodeId] = Counter()

    def asked(self, caller: Caller) -> FreshNames:
        """Return the inodes that the caller's resumed walk has found, with their names. Empty if it has none."""
        walk = self._walks.get(caller)
        return {} if walk is None else walk.asked

    def include(self, ino: InodeId) -> bool:
        """Return whether the inode is on a resumed walk. The kernel must not cache its name then."""
        return ino in self._passing

    def step(self, caller: Caller, name: Name, ino: InodeId, handle: Handle | None) -> None:
        """Start or continue the caller's walk with this name."""
        walk = self._walks.setdefault(caller, _Walk())
        if walk.handle is not None:
            self._release(walk.handle)
        if ino not in walk.asked:
            self._passing[ino] += 1
        walk.asked[ino], walk.handle, walk.until_s = name, handle, self._monotonic() + self._life_s

    def looks_into(self, caller: Caller, directory: InodeId) -> None:
        """Record a lookup in a directory. It ends the caller's walk unless the walk's last step led there."""
        if (walk := self._walks.get(caller)) is not None and directory != next(reversed(walk.asked)):
            self.end(caller)

    def end(self, caller: Caller) -> None:
        if (walk := self._walks.pop(caller, None)) is not None:
            self._passing -= Counter(walk.asked.keys())
            if walk.handle is not None:
                self._release(walk.handle)

    def expire(self) -> None:
        for caller in [caller for caller, walk in self._walks.items() if walk.until_s <= self._monotonic()]:
            self.end(caller)
