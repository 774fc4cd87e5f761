"""What the database back ends (redis.py, postgres.py) provide to driver.py. Every call is atomic.

A database holds one `LogState`, the commits, and checkpoints split into parts. It only compares and writes; its clock
is never used.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

import msgspec

from dfslib.namenode.replication.log.port import Commit

PART_BYTES = 1 << 20
"""The size of a checkpoint's part before compression."""


class DatabaseUnavailable(Exception):
    """The database is unreachable or refuses writes for now. The request may or may not have been applied."""


class Checkpoint(msgspec.Struct, frozen=True):
    """A snapshot of the store after commit `number`."""

    name: str
    number: int
    parts: int


class LogState(NamedTuple):
    """The leader lease and the end of the log.

    `log` is the log's random id. `epoch` grows with each new leader, and `beat` with each write of that leader. `url`
    is the leader's address; it is empty if the leader has resigned, and holds a marker if the log has lost commits.
    `number` and `chain` are the last commit's.
    """

    log: str
    epoch: int
    beat: int
    url: str
    number: int
    chain: bytes
    checkpoint: Checkpoint | None


class Database(Protocol):
    """The interface to a database (Redis or PostgreSQL) that stores the shared log and the leader lease.

    Every method raises DatabaseUnavailable, or InputOutput if retrying cannot help.
    """

    async def check(self) -> str:
        """Describe any database settings that may lose acknowledged writes, or return "" if there are none."""
        ...

    async def state(self) -> LogState | None:
        """Return the leader lease and the log's end, or None if the database has no log.

        The last commit that it names is replicated as safely as after `append`.
        """
        ...

    async def begin(self, state: LogState, instead_of: str) -> bool:
        """Create an empty log with `state`, replacing the log whose id is `instead_of` ("" if there is none).

        Return False, and change nothing, if the database holds a different log.
        """
        ...

    async def take(self, seen: LogState, url: str) -> bool:
        """Take the lease in the epoch after `seen`. Return False if the state has changed since it was seen."""
        ...

    async def beat(self, epoch: int, url: str) -> bool:
        """Renew the lease. Return False if it was released or taken over.

        `url` is compared as well, because a database restored from a backup may give out an epoch twice.
        """
        ...

    async def give_up(self, epoch: int) -> None:
        """Release the lease, so that a standby can take it at once."""
        ...

    async def append(self, epoch: int, url: str, commit: Commit, chain: bytes) -> bool:
        """Append a commit durably. Return False if the lease is lost or the commit's number is not the next one."""
        ...

    async def read(self, after: int, last: int) -> list[Commit]:
        """Return a batch of the stored commits after number `after`, up to `last`.

        `last` comes from a `LogState`: later commits may not be replicated yet, so a failover could lose them.
        """
        ...

    async def write_part(self, name: str, index: int, data: bytes) -> None: ...

    async def read_part(self, name: str, index: int) -> bytes | None:
        """Return a part of a checkpoint, or None if it was deleted."""
        ...

    async def finish_checkpoint(self, epoch: int, checkpoint: Checkpoint, first: int) -> bool:
        """Replace all checkpoints by this one, and delete the commits before `first`. Return False if deposed."""
        ...

    async def note(self, url: str, number: int) -> None:
        """Report to the leader that the standby at `url` has the commits up to `number`."""
        ...

    async def noted(self) -> dict[str, int]:
        """Return and clear the standbys' reports, by URL."""
        ...

    async def close(self) -> None: ...
