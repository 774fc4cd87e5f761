"""Lock generations: fencing tokens that distinguish a write under a held lock from one under a lost lock. No I/O.

With its first lock on an inode, a session gets a generation that is greater than all earlier ones. It keeps that
generation while it has any lock on the inode, and the mount sends it with every change of the content.

A generation is lost when its session ends, or when one of its locks cannot be reclaimed after a namenode restart.
Changes that carry it are then refused in every session. A generation whose locks were released voluntarily is not lost,
and its changes are still accepted. But if it was issued to an earlier session, the mount must resend them with its
current generation.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from dfslib.model import InodeId

_RANDOM: Final = 32
"""The length of the random part of a session id. The start stamp follows it."""


def new_session_id(stamp: int, chance: Random) -> str:
    """Return a new random session id that embeds `stamp`, a lower bound for the session's lock generations.

    Embedding it lets the bound survive a namenode restart.
    """
    return f"{chance.randbytes(_RANDOM // 2).hex()}{stamp:016x}"


def _began(session: str) -> int:
    """Return the stamp embedded in a session id. All lock generations issued to that session are greater."""
    return int(session[_RANDOM:] or "0", 16)


class LockGenerations:
    """Issues and validates lock generations: the fencing token of each session for each inode that it locks.

    `next_number` must return increasing numbers, also across namenode restarts.
    """

    def __init__(self, next_number: Callable[[], int]) -> None:
        self._next_number = next_number
        self._held: dict[str, dict[InodeId, int]] = {}
        self._lost: dict[str, dict[InodeId, int]] = {}

    def of(self, session: str, ino: InodeId) -> int:
        """Return the session's generation for an inode, or 0 if it has no lock there."""
        return self._held.get(session, {}).get(ino, 0)

    def granted(self, session: str, ino: InodeId) -> int:
        """Record that the session has a lock on the inode, and return its generation."""
        held = self._held.setdefault(session, {})
        if ino not in held:
            held[ino] = self._next_number()
        return held[ino]

    def claimed(self, session: str, ino: InodeId, generation: int) -> int:
        """Record a reclaimed lock and return its generation. A `generation` of 0 means that it is unknown."""
        if generation:
            self._held.setdefault(session, {})[ino] = generation
        return self.granted(session, ino)

    def released(self, session: str, ino: InodeId) -> None:
        """Record that the session has released its last lock on the inode."""
        held = self._held.get(session, {})
        held.pop(ino, None)
        if not held:
            self._held.pop(session, None)

    def lost(self, session: str, ino: InodeId, generation: int) -> None:
        """Invalidate a lock generation, because one of its locks cannot be reclaimed. Its writes are then refused."""
        lost = self._lost.setdefault(session, {})
        lost[ino] = max(lost.get(ino, 0), generation)
        if self.of(session, ino) == generation:
            self.released(session, ino)

    def ended(self, session: str) -> None:
        self._held.pop(session, None)
        self._lost.pop(session, None)

    def admits(self, session: str, ino: InodeId, generation: int) -> bool:
        """Return whether a write under this generation is acceptable. 0 means no lock. Safe to call from any thread."""
        if generation in (0, self.of(session, ino)):
            return True
        return generation > max(_began(session), self._lost.get(session, {}).get(ino, 0))
