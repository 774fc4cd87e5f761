"""A `SharedLog` in a database: the leader holds a lease there, and standbys read what it appends.

    standby   applies new commits, and takes the lease once it has seen no change for LEASE_S
    leader    appends, renews the lease, and periodically replaces old commits by a checkpoint

Each namenode measures time with its own clock only, and the leader trusts its lease for less time than standbys wait.
Only reads need the lease. Every append carries the leader's epoch, so a paused leader that resumes is fenced.

A database can lose its last commits, in a failover or a restore from a backup. The leader appends one commit at a time,
so only the newest one that a standby has read can be unacknowledged. If only that commit is lost, the standby
continues:

- If the leader repeats it, nothing has happened.
- If the standby takes the lease, it appends the commit again.
- If another leader has reused the number, the standby quarantines its store and loads the log again.

Any other loss stops the namenode until an operator chooses whose metadata is right. The last leader leaves a marker in
the database, so that the others stop too. If no store with more commits is left, only the datanodes can reveal the loss
(`is_newest`).
"""

from __future__ import annotations

import asyncio
import logging
import math
import zlib
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, NamedTuple, TypeVar

from dfslib.errors import DfsError, InputOutput
from dfslib.namenode.replication.database.backend import PART_BYTES, Checkpoint, Database, DatabaseUnavailable, LogState
from dfslib.namenode.replication.log.encoding import decode_writes
from dfslib.namenode.replication.log.port import Commit, Deposed
from dfslib.namenode.replication.log.shared import DatabaseReplica
from dfslib.runtime.clocks import Clock
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import staying_cancelled
from dfslib.tree.transactions.hash_chain import LINEAGE, decode_lineage

log = logging.getLogger("dfs.group")
T = TypeVar("T")

LEASE_S: Final = 2.5
_TRUSTED_SHARE: Final = 0.9
"""The share of its lease that the leader relies on. Clock rates differ by far less."""
_RENEW_S: Final = 0.5
_POLL_S: Final = 0.1
"""A standby's polling interval, which adds to the time of a takeover."""
_NOTE_S: Final = 1.0
"""How often a standby reports its position."""
_NOTED_S: Final = 0.25
"""How often the leader reads those reports. Operators list the namenodes right after starting one."""
_NOTED_LOOKS: Final = 12
"""A standby is unlisted after this many reads without a report, by when it has missed three."""
_COMMIT_TIMEOUT_S: Final = 10.0
"""How long a commit waits for an unavailable database before the leader gives up."""
_RETRY_S: Final = 0.2
_CHECKPOINT_COMMITS: Final = 1000
_CHECKPOINT_EVERY_S: Final = 60.0
_CHECKPOINT_BYTES: Final = 64 << 20
"""A checkpoint is due after this many bytes, or after this many commits but at most once a minute."""
_KEPT: Final = 1000
"""Commits kept from before a checkpoint, so that a briefly absent standby need not load it. None are kept if the
checkpoint was due to their size.
"""
_MANY: Final = 1000
"""A standby that is this many commits behind installs a checkpoint if there is a newer one."""
_PART: Final = "checkpoint.part"
NOTE: Final = "shared-log"
"""A file in the store's folder with the log's id, so that an emptied database is not mistaken for a new one."""
_LOG_BYTES: Final = 16
_LOST: Final = "lost: "
"""The prefix of the marker that replaces the leader's URL when it finds commits missing."""


class _Newest(NamedTuple):
    """The last commit that a standby has applied, the hash chain before it, and the state in which it was found."""

    commit: Commit
    before: bytes
    found_in: LogState


class DatabaseLog:
    on_durable = None

    def __init__(
        self,
        database: Database,
        replica: DatabaseReplica,
        folder: Path,
        url: str,
        clock: Clock,
        chance: Random,
        disk: Disk,
        *,
        accept_unsafe: bool = False,
        begin_anew: bool = False,
    ) -> None:
        """Create this namenode's connection to the log. `folder` holds the replica, and `url` is its own address.

        `accept_unsafe` allows a database that may lose acknowledged writes. `begin_anew` is the operator's decision to
        replace a log that does not match the replica.
        """
        self._database = database
        self._replica = replica
        self._folder = folder
        self._url = url
        self._clock = clock
        self._chance = chance
        self._disk = disk
        self._accept_unsafe = accept_unsafe
        self._begin_anew = begin_anew
        self._leader_url: str | None = None
        self._log = ""
        self._epoch = 0
        """The log's id and this namenode's epoch, once it has the lease."""
        self._seen_epoch = 0
        self._newest: _Newest | None = None
        self._lease_until_s = 0.0
        self._leading = asyncio.Event()
        self._deposed: str = ""
        """Why this namenode has stopped leading."""
        self._ended = asyncio.Event()
        self._checkpoint: Checkpoint | None = None
        self._last = 0
        """The last commit's number."""
        self._bytes = 0
        """Appended since the last checkpoint."""
        self.standbys: dict[str, int] = {}
        """On the leader: each standby's last commit, by URL."""
        self.is_newest = False
        """True once it has seen a leader commit. Until then the database may be an old copy: a leader that still waits
        for the datanodes renews its lease too.
        """
        self._is_unavailable = False
        self._outages = 0
        """How often the database has become unavailable."""

    @property
    def leader_url(self) -> str | None:
        return self._leader_url

    @property
    def position(self) -> tuple[int, int]:
        """The leader's epoch and the last commit, as far as they are known here."""
        return self._seen_epoch, self._replica.number if not self._epoch else self._last

    @property
    def may_answer(self) -> bool:
        return self._clock.monotonic_s() < self._lease_until_s and self._leading.is_set()

    async def until_leading(self) -> None:
        await self._leading.wait()

    async def run(self) -> None:
        try:
            await self._stand_by(await self._join())
            await self._lead()
        finally:
            self._depose("this namenode has left its group")
            closing = asyncio.create_task(self._database.close())
            try:
                await asyncio.shield(closing)
            except asyncio.CancelledError:  # perhaps for the second time
                await closing
                raise

    # ------------------------------------------------------------------------------------------------- standing by

    async def _join(self) -> LogState:
        """Find or create the log, and check that the store matches it. Raises InputOutput."""
        danger = await self._retry(self._database.check)
        if danger and not self._accept_unsafe:
            raise InputOutput(
                f"the database may lose acknowledged changes: {danger}. Change those settings, or set DFS_LOG_UNSAFE=1"
            )
        state = await self._retry(self._database.state)
        note = self._folder / NOTE
        known = note.read_text().strip() if note.exists() else ""
        fault = self._fault(state, known)
        if fault and not self._begin_anew:
            if (
                state is not None
                and (state.log, state.url) == (known, self._url)
                and state.number < self._replica.number
            ):
                await self._retry(partial(self._mark_loss, state, self._replica.number))
            raise InputOutput(f"{fault}: {_ADVICE}", str(self._folder))
        # the operator may have chosen a namenode that is behind the log
        if state is not None and state.url.startswith(_LOST):
            await self._catch_up(state)
        if fault or state is None:
            state = await self._begin(state)
        if state.log != known:
            self._disk.replace_file(note, f"{state.log}\n".encode())
        return state

    async def _begin(self, old: LogState | None) -> LogState:
        """Create a log from the store, unless another process creates one first."""
        name = self._chance.randbytes(_LOG_BYTES).hex()
        head = self._replica.history.head
        checkpoint = None
        if old is not None:
            old, checkpoint = await self._write_while_leading(old, name)
        elif head.number:
            checkpoint = await self._write_parts(name)
        epoch = old.epoch + 1 if old is not None else 0
        begun = LogState(name, epoch, 0, "", head.number, head.chain, checkpoint)
        is_ours = await self._retry(lambda: self._database.begin(begun, old.log if old is not None else ""))
        log.warning(event("shared log created", log=name, commits=head.number, was_first=is_ours))
        state = await self._retry(self._database.state)
        if state is None:
            raise InputOutput("the database has lost the log that was just created: start this namenode again")
        return state

    async def _write_while_leading(self, state: LogState, name: str) -> tuple[LogState, Checkpoint | None]:
        """Take the leader lease, and write a checkpoint under it so that no other leader deletes its parts."""
        while True:
            url = (
                state.url if state.url.startswith(_LOST) else self._url
            )  # keep the marker, in case this is interrupted
            if not await self._retry(partial(self._database.take, state, url)):
                found = await self._retry(self._database.state)
                if found is None:
                    raise InputOutput("the database was emptied meanwhile: start this namenode again")
                state = found
                continue
            state = state._replace(epoch=state.epoch + 1, url=url)
            renewing = asyncio.create_task(self._hold(state), name="lease")
            try:
                checkpoint = await self._write_parts(name) if self._replica.number else None
            finally:
                renewing.cancel()
                await asyncio.gather(renewing, return_exceptions=True)
            if await self._retry(partial(self._database.beat, state.epoch, url)):
                return state, checkpoint

    async def _hold(self, state: LogState) -> None:
        """Keep renewing the leader lease, and return when another process has taken it."""
        while True:
            if not await self._retry(partial(self._database.beat, state.epoch, state.url)):
                return
            await asyncio.sleep(_RENEW_S)

    async def _stand_by(self, state: LogState) -> None:
        """Follow the log until this namenode has taken the lease."""
        seen_s = self._clock.monotonic_s()
        noted_s = -math.inf
        while True:
            if self._lost_commit(state) is None:
                await self._quarantine_if_replaced(state)
                self._require_match(state)
            self._seen_epoch = state.epoch
            # our own URL was left by an earlier process
            self._leader_url = state.url if state.url not in ("", self._url) else None
            outages = self._outages
            await self._catch_up(state)
            if (not state.url or self._clock.monotonic_s() - seen_s >= LEASE_S) and await self._take(state):
                return
            if self._clock.monotonic_s() - noted_s >= _NOTE_S:
                noted_s = self._clock.monotonic_s()
                await self._retry(partial(self._database.note, self._url, self._replica.number))
            await asyncio.sleep(_POLL_S)
            last, found = state, await self._retry(self._database.state)
            if found is None:
                raise InputOutput(f"the database has lost the log: {_ADVICE}")
            state = found
            if state.number < last.number:
                self.is_newest = False
                log.warning(event("the shared log has lost commits", had=last.number, has=state.number))
            self.is_newest |= state[:2] == last[:2] and state.number > last.number
            # The leader could not renew its lease during an outage, so it gets a full lease period afterwards.
            if state[:3] != last[:3] or self._outages != outages:
                seen_s = self._clock.monotonic_s()

    def _lost_commit(self, state: LogState) -> Commit | None:
        """Return this store's last commit if the log lacks only that one, and no leader has marked it as lost."""
        newest = self._newest
        if newest is None or state.url.startswith(_LOST) or newest.commit.number != self._replica.number:
            return None
        return newest.commit if (state.number + 1, state.chain) == (newest.commit.number, newest.before) else None

    async def _quarantine_if_replaced(self, state: LogState) -> None:
        """Raise DamagedMetadata if a new leader has replaced this store's last commit, and no earlier one."""
        newest = self._newest
        if newest is None or state.url.startswith(_LOST):
            return
        number, found_in = newest.commit.number, newest.found_in
        if (state.epoch, state.url) == (found_in.epoch, found_in.url) or state.number < number:
            return
        self._newest = newest._replace(found_in=state)
        logged = {one.number: one for one in await self._read(max(number - 2, 0), number)}
        has_same_past = number == 1 or (number - 1 in logged and _chain_of(logged[number - 1]) == newest.before)
        if has_same_past and logged.get(number, newest.commit) != newest.commit:
            await self._replica.quarantine(f"the database has lost commit {number}, and a new leader has replaced it")

    async def _take(self, state: LogState) -> bool:
        sent_s = self._clock.monotonic_s()
        try:
            is_ours = await self._database.take(state, self._url)
        except DatabaseUnavailable as error:
            await self._wait_for_database(error)
            return False
        if is_ours:
            self._log = state.log
            self._epoch = self._seen_epoch = state.epoch + 1
            self._leader_url = self._url
            self._extend_lease(sent_s)
        return is_ours

    def _fault(self, state: LogState | None, known: str) -> str:
        """Return why the store, which belongs to log `known`, cannot follow this log, or an empty string.

        If the log is longer than the store, the replica checks the commits and checkpoints as it applies them.
        """
        head = self._replica.history.head
        if state is None:
            return (
                f"the database has no log, but this store of {head.number} commits belongs to log {known}"
                if known
                else ""
            )
        if head.number > state.number:
            return f"the log ends with commit {state.number}, but this namenode has commit {head.number}"
        if head.number == state.number and head.number and head.chain != state.chain:
            return f"commit {head.number} in the log differs from this namenode's"
        if state.url.startswith(_LOST):
            return f"the log ends with commit {state.number}, but {state.url.removeprefix(_LOST)}"
        return ""

    def _require_match(self, state: LogState) -> None:
        if fault := self._fault(state, ""):
            raise InputOutput(f"{fault}: {_ADVICE}", str(self._folder))

    async def _catch_up(self, state: LogState) -> None:
        """Apply the commits up to `state`, or as many as a failover has left."""
        while (number := self._replica.number) < state.number:
            commits = await self._read(number, state.number)
            if not commits:  # a failover may have come since `state` was read
                current = await self._retry(self._database.state)
                if current is None or current.number <= number:
                    return
                commits = await self._read(number, current.number)
            is_missing = not commits or commits[0].number != number + 1
            checkpoint = await self._newest_checkpoint() if is_missing or state.number - number > _MANY else None
            if checkpoint is not None and checkpoint.number > number:
                self._newest = None
                await self._install(checkpoint)
            elif is_missing:
                raise InputOutput(f"the log lacks commit {number + 1}: {_ADVICE}")
            else:
                before = _chain_of(commits[-2]) if len(commits) > 1 else self._replica.history.head.chain
                await self._replica.apply(commits)
                self._newest = _Newest(commits[-1], before, state)

    async def _read(self, after: int, last: int) -> list[Commit]:
        return await self._retry(lambda: self._database.read(after, last))

    async def _install(self, checkpoint: Checkpoint) -> None:
        """Replace the store by a checkpoint. Does nothing if a newer checkpoint replaces that one meanwhile."""
        path = self._folder / _PART
        try:
            if not await self._fetch(checkpoint, path):
                raise InputOutput(f"the log lacks a part of its checkpoint {checkpoint.name}: {_ADVICE}")
            await self._replica.install(path, checkpoint.number)
        except InputOutput:
            if await self._newest_checkpoint() == checkpoint:
                raise

    async def _newest_checkpoint(self) -> Checkpoint | None:
        state = await self._retry(self._database.state)
        return None if state is None else state.checkpoint

    async def _fetch(self, checkpoint: Checkpoint, path: Path) -> bool:
        with path.open("wb") as file:
            for index in range(checkpoint.parts):
                data = await self._retry(partial(self._database.read_part, checkpoint.name, index))
                if data is None:
                    return False
                file.write(await asyncio.to_thread(zlib.decompress, data))
        return True

    # ------------------------------------------------------------------------------------------------------ leading

    async def _lead(self) -> None:
        """Run the leader's tasks. Raises Deposed or InputOutput."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._renew(), name="lease")
                tasks.create_task(self._serve(), name="shared log")
                tasks.create_task(self._look_for_standbys(), name="standbys")
                await self._ended.wait()
                raise Deposed(self._deposed)
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None

    async def _renew(self) -> None:
        while True:
            sent_s = self._clock.monotonic_s()
            try:
                if not await self._database.beat(self._epoch, self._url):
                    await self._look_for_loss()
                    self._depose("another namenode has taken over")
                    return
            except DatabaseUnavailable as error:
                await self._wait_for_database(error)
                continue
            self._found_database()
            self._extend_lease(sent_s)
            await asyncio.sleep(_RENEW_S)

    async def _look_for_standbys(self) -> None:
        looks: deque[dict[str, int]] = deque(maxlen=_NOTED_LOOKS)
        while True:
            with suppress(DatabaseUnavailable):  # `_renew` logs the outage
                looks.append(await self._database.noted())
            self.standbys = {url: number for found in looks for url, number in found.items() if url != self._url}
            await asyncio.sleep(_NOTED_S)

    async def _serve(self) -> None:
        """Catch up with the log, start leading, and then write checkpoints when they are due."""
        state = await self._retry(self._database.state)
        if state is None or state.epoch != self._epoch:
            self._depose("another namenode has taken over")
            return
        if (lost := self._lost_commit(state)) is not None:
            log.warning(event("appending a commit that the database has lost", commit=lost.number))
            await self.append(lost)
        else:
            await self._catch_up(state)
            self._require_match(state)
        if self._replica.number < state.number:
            self._depose("the database has lost commits during the takeover")
            return
        self._last, self._checkpoint, self._newest = self._replica.number, state.checkpoint, None
        log.warning(event("this namenode leads", epoch=self._epoch, commits=self._last))
        self._leading.set()
        begun_s = -_CHECKPOINT_EVERY_S
        while True:
            await self._retry(self._look_for_loss)
            now_s = self._clock.monotonic_s()
            if self._is_checkpoint_due(now_s - begun_s):
                kept = _KEPT if self._bytes < _CHECKPOINT_BYTES else 0
                begun_s, self._bytes = now_s, 0
                try:
                    with staying_cancelled():
                        await self._renew_checkpoint(kept)
                except (DfsError, OSError) as error:  # the log only stays longer than necessary
                    log.warning(event("cannot write a checkpoint", reason=error, next_attempt_s=_CHECKPOINT_EVERY_S))
            await asyncio.sleep(_RENEW_S)

    def _is_checkpoint_due(self, since_s: float) -> bool:
        commits = self._last - (self._checkpoint.number if self._checkpoint is not None else 0)
        return self._bytes >= _CHECKPOINT_BYTES or (commits >= _CHECKPOINT_COMMITS and since_s >= _CHECKPOINT_EVERY_S)

    async def _renew_checkpoint(self, kept: int) -> None:
        checkpoint = await self._write_parts(f"{self._epoch}-{self._last}")
        first = checkpoint.number - kept
        if await self._retry(lambda: self._database.finish_checkpoint(self._epoch, checkpoint, first)):
            self._checkpoint = checkpoint

    async def _write_parts(self, name: str) -> Checkpoint:
        path = self._folder / _PART
        path.unlink(missing_ok=True)
        number = await self._replica.write_snapshot(path)
        index = 0
        try:
            with path.open("rb") as file:
                while data := file.read(PART_BYTES):
                    packed = await asyncio.to_thread(zlib.compress, data, 1)
                    await self._retry(partial(self._database.write_part, name, index, packed))
                    index += 1
        finally:
            path.unlink()
        return Checkpoint(name, number, index)

    async def append(self, commit: Commit) -> None:
        chain = _chain_of(commit)
        until_s = self._clock.monotonic_s() + _COMMIT_TIMEOUT_S
        while not self._deposed:
            sent_s = self._clock.monotonic_s()
            try:
                is_appended = await self._database.append(self._epoch, self._url, commit, chain)
                if is_appended or await self._has(commit, chain):
                    self._extend_lease(sent_s)
                    self._last = commit.number
                    self._bytes += len(commit.data)
                    return
                await self._look_for_loss()
                self._depose("another namenode has taken over")
            except DatabaseUnavailable as error:
                if sent_s > until_s:  # without another sleep: the process exits soon, and callers need their answer
                    self._depose(f"the database is unavailable: {error}")
                else:
                    await asyncio.sleep(_RETRY_S)
        raise Deposed(self._deposed)

    async def _has(self, commit: Commit, chain: bytes) -> bool:
        """Return whether an earlier attempt has appended the commit.

        That attempt may have ended before the commit was replicated, so this renews the lease, which waits for
        replication.
        """
        state = await self._database.state()
        is_there = state is not None and (state.epoch, state.number, state.chain) == (self._epoch, commit.number, chain)
        return is_there and await self._database.beat(self._epoch, self._url)

    async def _look_for_loss(self) -> None:
        """Step down if the log lacks an acknowledged commit. Raises DatabaseUnavailable."""
        last = self._last  # before the query, since it may grow meanwhile
        while (state := await self._database.state()) is not None and state.log == self._log and state.number < last:
            if state.url.startswith(_LOST) or await self._mark_loss(state, last):
                self._depose(
                    f"the database has lost commits: the log ends with commit {state.number} instead of {last}"
                )
                return
        if state is None:
            self._depose("the database has lost the log")

    async def _mark_loss(self, state: LogState, number: int) -> bool:
        """Record in the database that it has lost commits. Return False if its state has changed meanwhile.

        The marker stops all namenodes from leading, since those that lack the same commits cannot notice the loss.
        """
        return await self._database.take(state, f"{_LOST}the namenode at {self._url} has commit {number}")

    async def resign(self) -> None:
        if not self._epoch or self._deposed:
            return
        self._deposed, self._lease_until_s = "this namenode has resigned", 0.0
        try:
            await self._database.give_up(self._epoch)
        except DatabaseUnavailable as error:
            log.warning(event("cannot release the lease", reason=error, action="it will expire", seconds=LEASE_S))
        finally:
            self._ended.set()  # only now, because `run` then closes the database

    def _depose(self, reason: str) -> None:
        if not self._deposed:
            self._deposed, self._lease_until_s = reason, 0.0
            self._ended.set()

    def _extend_lease(self, sent_s: float) -> None:
        """Extend the lease from the time at which the successful request was sent."""
        if not self._deposed:
            self._lease_until_s = max(self._lease_until_s, sent_s + LEASE_S * _TRUSTED_SHARE)

    # ------------------------------------------------------------------------------------------------------ outages

    async def _retry(self, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat an idempotent request until the database answers."""
        while True:
            try:
                answer = await request()
            except DatabaseUnavailable as error:
                await self._wait_for_database(error)
            else:
                self._found_database()
                return answer

    async def _wait_for_database(self, error: DatabaseUnavailable) -> None:
        if not self._is_unavailable:
            self._is_unavailable = True
            self._outages += 1
            log.error(event("the database of the shared log is unavailable", reason=error, next_attempt_s=_RETRY_S))
        await asyncio.sleep(_RETRY_S)

    def _found_database(self) -> None:
        if self._is_unavailable:
            self._is_unavailable = False
            log.warning(event("the database of the shared log is back"))


def _chain_of(commit: Commit) -> bytes:
    return decode_lineage(decode_writes(commit.data)[LINEAGE] or b"").chain


_ADVICE: Final = (
    "the database has lost commits, or was restored from a backup. Start the namenode with the most commits with "
    "DFS_LOG_BEGIN_ANEW=1 to continue from its metadata, or from the datanodes' archive if its folder is empty "
    "(docs/high-availability.md)"
)
