"""A shared log in a database: who leads holds a lease there, and the others read what it appends.

    standing by   reads new commits; takes the lease once nothing was done with it for LEASE_S by its own clock
    leading       appends, and renews the lease; now and then writes a checkpoint, and gives up the commits before it

No clock of the database counts, nor any two clocks together: who leads believes in its lease for a shorter time than
the others wait. And a lease is needed for reading only: each append names its epoch, which ends when another one
begins, so that who was paused and wakes up appends nothing.

A database can come back without its last commits. Then a store has more than the log, or another past than the log's
last commits (metadata/lineage.py): this is refused until an operator says whose metadata is right. Who has led last
leaves a mark in the database, so that the others refuse it, too. Where no store is left that has more, only the
datanodes can tell (`is_newest`).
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
from typing import Final, TypeVar

from dfslib.errors import DfsError, InputOutput
from dfslib.namenode.log.database import PART_BYTES, Away, Checkpoint, Database, Seat
from dfslib.namenode.log.encoding import decode_writes
from dfslib.namenode.log.port import Commit, DatabaseReplica, Deposed
from dfslib.namenode.metadata.lineage import LINEAGE, decode_lineage
from dfslib.runtime.clocks import Clock
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import staying_cancelled

log = logging.getLogger("dfs.group")
T = TypeVar("T")

LEASE_S: Final = 2.5
_BELIEVED: Final = 0.9
"""Of a lease, by who holds it: clocks differ in speed by far less."""
_RENEW_S: Final = 0.5
_LOOK_S: Final = 0.1
"""Between two looks of who stands by: so long it takes over later than it could."""
_NOTE_S: Final = 1.0
"""Who stands by says so this often."""
_NOTED_S: Final = 0.25
"""Who leads looks this often who has: an operator lists the namenodes right after he has started one."""
_NOTED_LOOKS: Final = 12
"""Who has said nothing for so many looks is gone: it has missed three turns."""
_PATIENCE_S: Final = 10.0
"""So long a commit waits for a database that is away; then those who wait for it are told to come again."""
_AGAIN_S: Final = 0.2
_CHECKPOINT_COMMITS: Final = 1000
_CHECKPOINT_EVERY_S: Final = 60.0
_CHECKPOINT_BYTES: Final = 64 << 20
"""A checkpoint is written once there are so many commits, or so many bytes of them, but one a minute at most."""
_KEPT: Final = 1000
"""Commits that are kept before a checkpoint, unless it was due for their bytes: who was away for a moment does not need
all of that."""
_MANY: Final = 1000
"""Commits that are sooner made durable together, in another store, than one by one: a second."""
_FEW: Final = 100
"""Commits that such a store may lack in the end: under load it never has all. Near `_MANY`, another would follow."""
_PART: Final = "checkpoint.part"
NOTE: Final = "shared-log"
"""Beside the store: which log it is of, so that an empty database is not taken for a new one."""
_LOG_BYTES: Final = 16
_LOST: Final = "lost: "
"""Begins what stands in the place of the leader's URL once that one has found commits missing."""


class DatabaseLog:
    on_fixed = None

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
        """`folder` is the replica's; `url`, where others reach this process. `accept_unsafe`: also a database that may
        lose what it has said to have. `begin_anew`, an operator's word: what the replica has is right, and the log is
        begun with it, whatever the database has."""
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
        """Both of this process, once it leads."""
        self._seen_epoch = 0
        self._believed_until_s = 0.0
        self._leading = asyncio.Event()
        self._deposed: str = ""
        """Why this process leads no more."""
        self._ended = asyncio.Event()
        self._checkpoint: Checkpoint | None = None
        self._last = 0
        """The last commit's number."""
        self._bytes = 0
        """Appended since the last checkpoint."""
        self.standbys: dict[str, int] = {}
        """Of who leads: the last commit that each of them has, by their URLs."""
        self.is_newest = False
        """True once it has seen a leader commit. Else the database may be an older state of itself: a leader that still
        waits for the datanodes renews its lease, too."""
        self._is_away = False
        self._absences = 0
        """Of the database, until now."""

    @property
    def leader_url(self) -> str | None:
        return self._leader_url

    @property
    def position(self) -> tuple[int, int]:
        """The epoch of who leads, and the last commit, as far as it is known here."""
        return self._seen_epoch, self._replica.number if not self._epoch else self._last

    @property
    def may_answer(self) -> bool:
        return self._clock.monotonic_s() < self._believed_until_s and self._leading.is_set()

    async def until_leading(self) -> None:
        await self._leading.wait()

    async def run(self) -> None:
        try:
            await self._stand_by(await self._join())
            await self._lead()
        finally:
            self._depose("this namenode takes no part any more")
            closing = asyncio.create_task(self._database.close())
            try:
                await asyncio.shield(closing)
            except asyncio.CancelledError:  # perhaps for the second time
                await closing
                raise

    # ------------------------------------------------------------------------------------------------- standing by

    async def _join(self) -> Seat:
        """Have a log, and a store that can go on with it. Raises InputOutput."""
        danger = await self._patiently(self._database.check)
        if danger and not self._accept_unsafe:
            raise InputOutput(
                f"the database may lose acknowledged changes: {danger}. Set that there, or DFS_LOG_UNSAFE=1 here"
            )
        seat = await self._patiently(self._database.seat)
        note = self._folder / NOTE
        known = note.read_text().strip() if note.exists() else ""
        fault = self._fault(seat, known)
        if fault and not self._begin_anew:
            if seat is not None and (seat.log, seat.url) == (known, self._url) and seat.number < self._replica.number:
                await self._patiently(partial(self._mark_loss, seat, self._replica.number))
            raise InputOutput(f"{fault}: {_HOW_TO_MEND}", str(self._folder))
        if seat is not None and seat.url.startswith(_LOST):  # the operator's word may have come to who has less
            await self._catch_up(seat)
        if fault or seat is None:
            seat = await self._begin(seat)
        if seat.log != known:
            self._disk.replace_file(note, f"{seat.log}\n".encode())
        return seat

    async def _begin(self, old: Seat | None) -> Seat:
        """Begin a log with what the store has, unless another process does so first."""
        name = self._chance.randbytes(_LOG_BYTES).hex()
        head = self._replica.history.head
        checkpoint = None
        if old is not None:
            old, checkpoint = await self._write_while_leading(old, name)
        elif head.number:
            checkpoint = await self._write_parts(name)
        epoch = old.epoch + 1 if old is not None else 0
        begun = Seat(name, epoch, 0, "", head.number, head.chain, checkpoint)
        is_ours = await self._patiently(lambda: self._database.begin(begun, old.log if old is not None else ""))
        log.warning(event("shared log begins", log=name, commits=head.number, was_first=is_ours))
        seat = await self._patiently(self._database.seat)
        if seat is None:
            raise InputOutput("the database has lost the log that was begun in it")
        return seat

    async def _write_while_leading(self, seat: Seat, name: str) -> tuple[Seat, Checkpoint | None]:
        """As `_write_parts`, in place of whoever leads: that one deletes all checkpoints but its own."""
        while True:
            url = seat.url if seat.url.startswith(_LOST) else self._url  # the mark stays, if this is broken off
            if not await self._patiently(partial(self._database.take, seat, url)):
                found = await self._patiently(self._database.seat)
                if found is None:
                    raise InputOutput("the database was emptied meanwhile: start this namenode again")
                seat = found
                continue
            seat = seat._replace(epoch=seat.epoch + 1, url=url)
            renewing = asyncio.create_task(self._hold(seat), name="lease")
            try:
                checkpoint = await self._write_parts(name) if self._replica.number else None
            finally:
                renewing.cancel()
                await asyncio.gather(renewing, return_exceptions=True)
            if await self._patiently(partial(self._database.beat, seat.epoch, url)):
                return seat, checkpoint

    async def _hold(self, seat: Seat) -> None:
        """Renew a lease until another process has it."""
        while True:
            if not await self._patiently(partial(self._database.beat, seat.epoch, seat.url)):
                return
            await asyncio.sleep(_RENEW_S)

    async def _stand_by(self, seat: Seat) -> None:
        """Return once this process has the lease."""
        seen_s = self._clock.monotonic_s()
        noted_s = -math.inf
        while True:
            self._require_past(seat)
            self._seen_epoch = seat.epoch
            self._leader_url = seat.url if seat.url not in ("", self._url) else None  # an earlier process had this one
            absences = self._absences
            await self._catch_up(seat)
            if (not seat.url or self._clock.monotonic_s() - seen_s >= LEASE_S) and await self._take(seat):
                return
            if self._clock.monotonic_s() - noted_s >= _NOTE_S:
                noted_s = self._clock.monotonic_s()
                await self._patiently(partial(self._database.note, self._url, self._replica.number))
            await asyncio.sleep(_LOOK_S)
            last, found = seat, await self._patiently(self._database.seat)
            if found is None:
                raise InputOutput(f"the database has lost the log: {_HOW_TO_MEND}")
            seat = found
            self.is_newest |= seat[:2] == last[:2] and seat.number > last.number
            # where nobody could renew anything, who leads has the first word once the database is back
            if seat[:3] != last[:3] or self._absences != absences:
                seen_s = self._clock.monotonic_s()

    async def _take(self, seat: Seat) -> bool:
        asked_s = self._clock.monotonic_s()
        try:
            is_ours = await self._database.take(seat, self._url)
        except Away as error:
            await self._wait_for_database(error)
            return False
        if is_ours:
            self._log = seat.log
            self._epoch = self._seen_epoch = seat.epoch + 1
            self._leader_url = self._url
            self._believe(asked_s)
        return is_ours

    def _fault(self, seat: Seat | None, known: str) -> str:
        """Why the log cannot be gone on with here: the store, which is of log `known`, has what the log lacks. Of
        commits between the two, and of checkpoints, the replica finds out."""
        head = self._replica.history.head
        if seat is None:
            return (
                f"the database has no log, and this store of {head.number} commits is of log {known}" if known else ""
            )
        if head.number > seat.number:
            return f"the log ends with commit {seat.number}, and commit {head.number} is here"
        if head.number == seat.number and head.number and head.chain != seat.chain:
            return f"commit {head.number} of the log is another one than is here"
        if seat.url.startswith(_LOST):
            return f"the log ends with commit {seat.number}, and {seat.url.removeprefix(_LOST)}"
        return ""

    def _require_past(self, seat: Seat) -> None:
        if fault := self._fault(seat, ""):
            raise InputOutput(f"{fault}: {_HOW_TO_MEND}", str(self._folder))

    async def _catch_up(self, seat: Seat) -> None:
        """Have all commits that the log had then."""
        while (number := self._replica.number) < seat.number:
            commits = await self._read(number, seat.number)
            is_missing = not commits or commits[0].number != number + 1
            if is_missing or seat.number - number > _MANY:
                await self._start_over(seat.number, is_missing=is_missing)
            else:
                await self._replica.apply(commits)

    async def _read(self, after: int, last: int) -> list[Commit]:
        return await self._patiently(lambda: self._database.read(after, last))

    async def _start_over(self, last: int, *, is_missing: bool) -> None:
        """Have the newest checkpoint, or what is here, and the commits behind it up to `last`, and further as long as
        more than a few have come meanwhile; or find that there is another checkpoint by now, before which commits were
        given up."""

        async def read(after: int) -> list[Commit]:
            nonlocal last
            if after >= last and (seat := await self._patiently(self._database.seat)) and seat.number - after > _FEW:
                last = seat.number
            return await self._read(after, last)

        checkpoint = await self._newest_checkpoint()
        path = self._folder / _PART
        if checkpoint is not None and checkpoint.number > self._replica.number:
            if not await self._fetch(checkpoint, path):
                if await self._newest_checkpoint() == checkpoint:
                    raise InputOutput(f"the log lacks a part of its checkpoint {checkpoint.name}: {_HOW_TO_MEND}")
                return
            snapshot = path, checkpoint.number
        elif is_missing:
            raise InputOutput(f"the log lacks commit {self._replica.number + 1}: {_HOW_TO_MEND}")
        elif self._replica.number:
            path.unlink(missing_ok=True)
            snapshot = path, await self._replica.write_snapshot(path)
        else:
            snapshot = None
        try:
            await self._replica.install_with(snapshot, read)
        except InputOutput:
            if await self._newest_checkpoint() == checkpoint:
                raise

    async def _newest_checkpoint(self) -> Checkpoint | None:
        seat = await self._patiently(self._database.seat)
        return None if seat is None else seat.checkpoint

    async def _fetch(self, checkpoint: Checkpoint, path: Path) -> bool:
        with path.open("wb") as file:
            for index in range(checkpoint.parts):
                data = await self._patiently(partial(self._database.read_part, checkpoint.name, index))
                if data is None:
                    return False
                file.write(await asyncio.to_thread(zlib.decompress, data))
        return True

    # ------------------------------------------------------------------------------------------------------ leading

    async def _lead(self) -> None:
        """Raises Deposed, InputOutput."""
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
            asked_s = self._clock.monotonic_s()
            try:
                if not await self._database.beat(self._epoch, self._url):
                    await self._look_for_loss()
                    self._depose("another namenode has taken over")
                    return
            except Away as error:
                await self._wait_for_database(error)
                continue
            self._found_database()
            self._believe(asked_s)
            await asyncio.sleep(_RENEW_S)

    async def _look_for_standbys(self) -> None:
        looks: deque[dict[str, int]] = deque(maxlen=_NOTED_LOOKS)
        while True:
            with suppress(Away):  # `_renew` tells of that
                looks.append(await self._database.noted())
            self.standbys = {url: number for found in looks for url, number in found.items() if url != self._url}
            await asyncio.sleep(_NOTED_S)

    async def _serve(self) -> None:
        """Have all that was ever committed, and write checkpoints from then on."""
        seat = await self._patiently(self._database.seat)
        if seat is None or seat.epoch != self._epoch:
            self._depose("another namenode has taken over")
            return
        await self._catch_up(seat)
        self._require_past(seat)
        self._last, self._checkpoint = seat.number, seat.checkpoint
        log.warning(event("this namenode leads", epoch=self._epoch, commits=seat.number))
        self._leading.set()
        begun_s = -_CHECKPOINT_EVERY_S
        while True:
            await self._patiently(self._look_for_loss)
            now_s = self._clock.monotonic_s()
            if self._is_checkpoint_due(now_s - begun_s):
                kept = _KEPT if self._bytes < _CHECKPOINT_BYTES else 0
                begun_s, self._bytes = now_s, 0
                try:
                    with staying_cancelled():
                        await self._renew_checkpoint(kept)
                except (DfsError, OSError) as error:  # the log has all of it, only more than it needs
                    log.warning(event("no checkpoint is written", reason=error, next_attempt_s=_CHECKPOINT_EVERY_S))
            await asyncio.sleep(_RENEW_S)

    def _is_checkpoint_due(self, since_s: float) -> bool:
        commits = self._last - (self._checkpoint.number if self._checkpoint is not None else 0)
        return self._bytes >= _CHECKPOINT_BYTES or (commits >= _CHECKPOINT_COMMITS and since_s >= _CHECKPOINT_EVERY_S)

    async def _renew_checkpoint(self, kept: int) -> None:
        checkpoint = await self._write_parts(f"{self._epoch}-{self._last}")
        first = checkpoint.number - kept
        if await self._patiently(lambda: self._database.finish_checkpoint(self._epoch, checkpoint, first)):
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
                    await self._patiently(partial(self._database.write_part, name, index, packed))
                    index += 1
        finally:
            path.unlink()
        return Checkpoint(name, number, index)

    async def append(self, commit: Commit) -> None:
        chain = decode_lineage(decode_writes(commit.data)[LINEAGE] or b"").chain
        until_s = self._clock.monotonic_s() + _PATIENCE_S
        while not self._deposed:
            asked_s = self._clock.monotonic_s()
            try:
                is_appended = await self._database.append(self._epoch, self._url, commit, chain)
                if is_appended or await self._has(commit, chain):
                    self._believe(asked_s)
                    self._last = commit.number
                    self._bytes += len(commit.data)
                    return
                await self._look_for_loss()
                self._depose("another namenode has taken over")
            except Away as error:
                if asked_s > until_s:  # at once: the process ends, and who waits is to be answered before
                    self._depose(f"the database is away: {error}")
                else:
                    await asyncio.sleep(_AGAIN_S)
        raise Deposed(self._deposed)

    async def _has(self, commit: Commit, chain: bytes) -> bool:
        """Whether an earlier attempt has succeeded after all. It may have been broken off before all disks had it that
        should: what is written behind it waits for those."""
        seat = await self._database.seat()
        is_there = seat is not None and (seat.epoch, seat.number, seat.chain) == (self._epoch, commit.number, chain)
        return is_there and await self._database.beat(self._epoch, self._url)

    async def _look_for_loss(self) -> None:
        """Lead no more where the log lacks what was acknowledged. Raises Away."""
        last = self._last  # before the database is asked: it may grow meanwhile
        while (seat := await self._database.seat()) is not None and seat.log == self._log and seat.number < last:
            if seat.url.startswith(_LOST) or await self._mark_loss(seat, last):
                self._depose(f"the database has lost commits: the log ends with {seat.number}, and not {last}")
                return
        if seat is None:
            self._depose("the database has lost the log")

    async def _mark_loss(self, seat: Seat, number: int) -> bool:
        """Keep all others from leading: one that lacks the same commits cannot know of them. As `Database.take`."""
        return await self._database.take(seat, f"{_LOST}the namenode at {self._url} has commit {number}")

    async def resign(self) -> None:
        if not self._epoch or self._deposed:
            return
        self._deposed, self._believed_until_s = "this namenode has given up leading", 0.0
        try:
            await self._database.give_up(self._epoch)
        except Away as error:
            log.warning(event("the lease is not given up", reason=error, action="it ends by itself", seconds=LEASE_S))
        finally:
            self._ended.set()  # not before: then `run` closes the database

    def _depose(self, reason: str) -> None:
        if not self._deposed:
            self._deposed, self._believed_until_s = reason, 0.0
            self._ended.set()

    def _believe(self, asked_s: float) -> None:
        """The lease was renewed by what was asked at that time."""
        if not self._deposed:
            self._believed_until_s = max(self._believed_until_s, asked_s + LEASE_S * _BELIEVED)

    # -------------------------------------------------------------------------------------------- a database away

    async def _patiently(self, ask: Callable[[], Awaitable[T]]) -> T:
        """For what can be asked twice."""
        while True:
            try:
                answer = await ask()
            except Away as error:
                await self._wait_for_database(error)
            else:
                self._found_database()
                return answer

    async def _wait_for_database(self, error: Away) -> None:
        if not self._is_away:
            self._is_away = True
            self._absences += 1
            log.error(event("the database of the shared log is away", reason=error, next_attempt_s=_AGAIN_S))
        await asyncio.sleep(_AGAIN_S)

    def _found_database(self) -> None:
        if self._is_away:
            self._is_away = False
            log.warning(event("the database of the shared log is back"))


_HOW_TO_MEND: Final = (
    "the database has lost commits, or was put back. Start the namenode that has the most with DFS_LOG_BEGIN_ANEW=1 to "
    "go on with what it has, or with what the datanodes have where its folder is empty (docs/high-availability.md)"
)
