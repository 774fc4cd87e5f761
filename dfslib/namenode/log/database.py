"""What a database does for namenodes that keep their shared log in it: each call is done entirely, or not at all.

The database holds one `Seat`, the commits behind it, and checkpoints in parts. It compares and writes; no clock of its
own counts (database_log.py).
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

import msgspec

from dfslib.namenode.log.port import Commit

PART_BYTES = 1 << 20
"""Of a checkpoint, before it is compressed."""


class Away(Exception):
    """The database cannot be reached, or takes nothing at the moment: what was asked may be done or not."""


class Checkpoint(msgspec.Struct, frozen=True):
    """A snapshot of a store, after the commit of that number, in so many parts."""

    name: str
    number: int
    parts: int


class Seat(NamedTuple):
    """`log`: which one it is, by chance. `epoch`: of who leads; `beat` counts what that one has done since. `url`:
    where it is reached; empty where it has given up, and a mark where the log has lost commits. `number` and `chain`:
    the last commit's."""

    log: str
    epoch: int
    beat: int
    url: str
    number: int
    chain: bytes
    checkpoint: Checkpoint | None


class Database(Protocol):
    """All of it raises Away; InputOutput where it can never succeed."""

    async def check(self) -> str:
        """Why it may lose what it has said to have; empty where it does not."""
        ...

    async def seat(self) -> Seat | None:
        """None where there is no log. Its last commit outlives a failover, as one that `append` has answered."""
        ...

    async def begin(self, seat: Seat, instead_of: str) -> bool:
        """Begin a log without commits, in place of the one of that id, or where there is none (empty). Whether it was
        so."""
        ...

    async def take(self, seen: Seat, url: str) -> bool:
        """Lead, in the epoch behind that of `seen`, unless anything was done in it since; whether nothing was."""
        ...

    async def beat(self, epoch: int, url: str) -> bool:
        """Go on leading; whether nobody else does, and it was not given up. `url`: as it was taken. A database that was
        put back gives the same epoch to another one."""
        ...

    async def give_up(self, epoch: int) -> None:
        """Let others lead at once."""
        ...

    async def append(self, epoch: int, url: str, commit: Commit, chain: bytes) -> bool:
        """Have the next commit for good, as long as `beat` would succeed; False where it would not, or another one is
        next."""
        ...

    async def read(self, after: int, last: int) -> list[Commit]:
        """The next few commits behind that number, as far as they are kept. `last` is that of a seat: a failover may
        take those behind it."""
        ...

    async def write_part(self, name: str, index: int, data: bytes) -> None: ...

    async def read_part(self, name: str, index: int) -> bytes | None:
        """None where it is gone."""
        ...

    async def finish_checkpoint(self, epoch: int, checkpoint: Checkpoint, first: int) -> bool:
        """Have this one instead of all others, and give up the commits before `first`; whether that epoch lasts."""
        ...

    async def note(self, url: str, number: int) -> None:
        """For who leads: that somebody stands by there, and has all up to that commit."""
        ...

    async def noted(self) -> dict[str, int]:
        """All that was noted since this was asked last, by URLs."""
        ...

    async def close(self) -> None: ...
