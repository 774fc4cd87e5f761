"""What a namenode of a group asks of the log that it shares with the others, and what that asks of its store.

One namenode leads. Its engine hands each commit to the log before the store has it (`append`), so that a store holds
only what the log has for ever. The others apply the same commits, each as one commit of their own: all stores of a
group have the same numbers, lineage and keys, and each of them is what a single namenode's folder is.

    leader     function of a transaction ─► writes ─► SharedLog.append ─► the store ─► answers
    others     SharedLog ─► Replica.apply ─► LMDB's commit
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

import msgspec

from dfslib.namenode.metadata.history import History, Lineage
from dfslib.wire.group import GroupBody, NamenodeBody
from dfslib.wire.namenodes import PeerBody


class Deposed(Exception):
    """Another namenode may lead: what was appended last may be in the log or not, and nothing more can be."""


class Commit(NamedTuple):
    """`number`: as the store counts (metadata/engine.py). `data`: all that it writes, encoded (commits.py)."""

    number: int
    data: bytes


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A commit as its own namenode logs it.

    `before` is the hash chain of the previous commit, and `data` its encoded writes (encoding.py). `changes` is what
    the event feed needs in addition; it is None while nobody watches, and is never sent to another machine.
    """

    head: Lineage
    before: bytes
    data: bytes
    changes: bytes | None = None


class CommitLog(Protocol):
    """The log as the commit thread sees it. The back ends differ only in when `append` returns."""

    @property
    def is_shared(self) -> bool:
        """Whether other namenodes apply the same commits."""
        ...

    @property
    def is_replayed(self) -> bool:
        """Whether the log is in the store's folder and is replayed after a crash, so that LMDB may lag behind it."""
        ...

    def continues(self, record: Record) -> bool:
        """Return whether the record follows the last one in the log."""
        ...

    def reserve(self, record: Record, header: Callable[[], bytes]) -> bool:
        """Prepare to append the record. Return False if there is no space. `header` supplies a segment's header."""
        ...

    def append(self, record: Record, written: Callable[[], None]) -> None:
        """Append the reserved record, and return when it is durable.

        `written` may be called earlier, once only a power cut can lose the record. After an error the record may or
        may not be in the log, and nothing more may be appended.
        """
        ...

    def trim(self, number: int) -> None:
        """Allow the log to drop the commits up to this one."""
        ...


class Replica(Protocol):
    """The store of a namenode that does not lead."""

    @property
    def number(self) -> int:
        """Of the last commit here."""
        ...

    @property
    def fixed(self) -> int:
        """Of the last commit that no power cut takes back: the log keeps those behind it."""
        ...

    async def apply(self, commits: Sequence[Commit]) -> None:
        """Make commits, in their order; those that are here already are passed over. Raises InputOutput where
        one is missing before them, or the store fails: then this member takes no part any more; DamagedMetadata where
        the store was damaged, and is set aside: then it is to begin anew."""
        ...

    async def write_snapshot(self, path: Path) -> int:
        """Write the store to a file as it is after some commit, durably; that commit's number. Also while the store is
        the engine's, since a process of its own reads it. Raises OSError, InputOutput."""
        ...

    async def install(self, path: Path, number: int) -> None:
        """Take a snapshot of another member in place of the store, once it is found whole: the file becomes the store,
        and so is on the same disk, and gone afterwards. Ends the same wherever it is broken off. Raises InputOutput
        where it is not whole, or lacks a commit that is here; OSError; RestartProcess where no store is open then."""
        ...


class DatabaseReplica(Replica, Protocol):
    """The additional methods that a log in a database needs."""

    @property
    def history(self) -> History: ...

    async def install_with(
        self, snapshot: tuple[Path, int] | None, read: Callable[[int], Awaitable[Sequence[Commit]]]
    ) -> None:
        """Like `install`, or start from an empty store, and then apply all later commits.

        `read` returns some of the commits after a number, and none at the end.
        """
        ...


class Members(Protocol):
    """The namenodes of a group, for operators. Only who leads knows all of it, and may change anything."""

    def standing(self) -> GroupBody: ...

    @property
    def quorum(self) -> int:
        """So many namenodes have to be there for a change."""
        ...

    async def add(self, peer: PeerBody) -> None:
        """Take in one that runs with an empty directory; nothing changes where it is a member. Raises InvalidArgument,
        Unavailable."""
        ...

    async def remove(self, id: int) -> None:
        """Raises NotFound, InvalidArgument where it is the last one, Unavailable."""
        ...

    async def transfer(self, id: int) -> None:
        """Have it lead. Raises InvalidArgument, Unavailable where it is not ready to."""
        ...

    async def give_way(self, successor: NamenodeBody) -> None:
        """Have another one lead at once: this follower, where the log lets one be chosen. Raises as `transfer`."""
        ...

    async def who_is_away(self) -> str:
        """While nobody leads: who is missing, and what helps where that is for good; for people."""
        ...

    def commits_behind(self, number: int) -> list[Commit]:
        """Those with which this one would go on alone, beyond a store that ends with this number; in order."""
        ...

    async def go_on_alone(self) -> None:
        """While nobody leads, and never will since too many are lost: have this one lead a group of its own, with what
        it has. Its process begins anew for that: so this ends with Unavailable. Raises InvalidArgument where there are
        enough, or this one has no whole store; OSError."""
        ...


class SharedLog(Protocol):
    """A member's part in it. One object for one process: who was deposed starts again."""

    @property
    def on_fixed(self) -> Callable[[int], object] | None:
        """Where the log is in the folder of the store: is told, in any thread, of the last commit that the store of who
        leads has for good. None where it is elsewhere: then a store has to have more by itself."""
        ...

    @property
    def leader_url(self) -> str | None:
        """Where who leads is reached; None where nobody is known to lead."""
        ...

    @property
    def is_newest(self) -> bool:
        """Whether who leads has followed a leader that served, and so knows that the log is no old copy of itself."""
        ...

    @property
    def may_answer(self) -> bool:
        """Whether this process leads, and nobody else can at this moment: what it reads is the newest there is."""
        ...

    async def run(self) -> None:
        """Take part until cancelled. Raises Deposed once another may lead instead of this process, InputOutput and
        OSError where the member cannot go on."""
        ...

    async def until_leading(self) -> None:
        """Return once this process leads, and its replica has all that was ever committed. From then on the replica is
        not given commits any more."""
        ...

    def append(self, commit: Commit) -> Awaitable[None]:
        """Done once no failure of one machine takes the commit back. Only who leads may ask, one commit at a time, in
        the order of their numbers. Raises Deposed."""
        ...

    async def resign(self) -> None:
        """Have another member lead, if one can within a second or so: this process is going to end. `append` raises
        Deposed from now on."""
        ...
