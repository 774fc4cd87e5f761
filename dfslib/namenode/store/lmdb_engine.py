"""The default engine: LMDB in a folder, behind a log, with group commit.

    sequencer.py ─► draft.py ─► a log, one sync ─► memtable.py ─► answers
                                                       └─ each second, or when it is full ─► one commit of LMDB's

One thread runs every queued function into one commit and makes that durable; only then are the callers answered. A
function that raises fails alone, since its writes stay in its buffer. A commit that is large, or that whoever opens the
store has to see, goes to LMDB at once, with those before it. Reads are snapshots without locks, from any thread.

A disk that fails to write ends the engine: nothing more is committed, since whether that would stay nobody can tell
from what the kernel says once only. A disk that is full does not, unless LMDB gives up itself.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import lmdb

from dfslib.errors import InputOutput, NoSpace, Unavailable
from dfslib.namenode.metadata.engine import (
    CHECKSUMS,
    FORMAT,
    DamagedMetadata,
    Follower,
    Journal,
    ReadTxn,
    Summed,
    Txn,
    Undecided,
    Upcoming,
    Watch,
    Writes,
)
from dfslib.namenode.metadata.history import History
from dfslib.namenode.metadata.lineage import LINEAGE, RUN_BYTES, RUNS, Recorder
from dfslib.namenode.store.draft import Draft
from dfslib.namenode.store.environment import DATA, Syncs, absorb_log, open_durably, own_folder
from dfslib.namenode.store.failures import (
    DAMAGE,
    FULL_BYTES,
    NO_DAMAGE,
    for_callers,
    free_bytes,
    is_full,
    is_of_the_disk,
)
from dfslib.namenode.store.fixed_commit import FixedCommit
from dfslib.namenode.store.listeners import LazyWrites, Listeners
from dfslib.namenode.store.lmdb_txn import OTHER_STORE, LmdbTxn
from dfslib.namenode.store.local_log import LOG, LocalLog, read_log, remove_log, sync_log
from dfslib.namenode.store.map_size import due_growth, grow
from dfslib.namenode.store.memtable import EMPTY, Memtable
from dfslib.namenode.store.read_cache import ReadCache
from dfslib.namenode.store.reader import Reader
from dfslib.namenode.store.sequencer import Queued, Sequencer, Settlement
from dfslib.namenode.store.store_file import StoreFile, WrittenByOthers
from dfslib.namenode.store.undo import UndoLog, past_commit
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports

log = logging.getLogger("dfs.metadata")
T = TypeVar("T")

_PAGES_BYTES: Final = 4 * 4096
"""On the way to a key, in a tree of some million keys."""
_GROUP_BYTES: Final = 8 << 20
"""So much is written by the functions of one commit, but for the last of them: a log has to carry it (group/)."""
_AGREED_BYTES: Final = 120 << 20
"""No log takes more (group/commits.py): to be known before others are asked."""
_LAG_S: Final = 1.0
_READERS_S: Final = 1.0
"""How long a commit waits for readers to finish when the map must grow."""
_MEMTABLE_KEYS: Final = 2000
"""Commits wait while LMDB takes them, some 10 ms, and each one copies the memtable."""
_MEMTABLE_BYTES: Final = 4 << 20
_NEARLY_FULL: Final = 0.75
"""Of the local log or its memtable: LMDB is given them then, so that the next commit fits. One that passes the log by
leaves a gap in the journal, where the process ends within it."""
_STORED_AT_ONCE: Final = (FORMAT, CHECKSUMS, RUNS)
"""Keys that say how the store is read. The last one is written by the first commit of each opening: so that leaves
nothing in the log of the opening before."""


class LmdbEngine:
    """Raises Unavailable where another process has the folder, OSError where it cannot be made."""

    def __init__(
        self,
        path: Path,
        ports: Ports,
        *,
        opened: bool = True,
        on_damage: Callable[[str], bool] = lambda _: True,
        on_failed: Callable[[Exception], object] = lambda _: None,
        agree: Callable[[int, Writes], None] | None = None,
        on_fixed: Callable[[int], object] | None = None,
        may_read: Callable[[], bool] | None = None,
        give_way: Callable[[], Exception | None] | None = None,
        when_copied: Callable[[int, Callable[[], object]], object] = lambda _, answer: answer(),
        may_lag: Callable[[ReadTxn], bool] = lambda _: True,
        on_stored: Callable[[], None] = lambda: None,
    ) -> None:
        """Not `opened`: the folder is this process's, and its store is opened by `open`. `on_damage` is told, in
        whatever thread meets it, what is wrong with the store, and says whether it is served all the same; `on_failed`,
        why nothing can be committed any more: what `agree` has raised, or the disk. `when_copied` is given the number
        of the last commit, and how those are answered who have waited for it: on their event loop, and to be called
        there when that may be. `may_lag`: whether a store may lack commits that a log has; it is asked whenever a
        memtable begins, and is to say no of a store without checksums: nothing else finds a change of UNCOUNTED.
        `on_stored` is called in the thread that commits, when LMDB has all commits and the journal was told of them,
        before the local log is written over; it raises nothing.

        Where other namenodes have the same store, `agree` is given each commit's number and all that it writes, and
        returns once they are bound to have it, for longer than until the next one; then it is committed here. Whatever
        it raises, the commit may be theirs or not, and this engine makes no other. It waits in the thread that commits,
        for which `close` waits. `on_fixed` is given where a log in this folder has the commits, too: it is told of the
        last one that it need not keep for this store, and a power cut takes back those behind it.
        `may_read` tells whether what is here is the newest: else nobody is given any of it. `give_way` is called
        where a commit finds no room, and waits as `agree` does. Where another namenode goes on instead, it returns what
        this engine ends with: so those who wait ask that one, and none overtakes another."""
        self._path = path
        self._ports = ports
        self._on_damage = on_damage
        self._on_failed = on_failed
        self._agree = agree
        self._on_fixed = on_fixed
        self._fixed: FixedCommit | None = None
        self._may_read = may_read
        self._give_way = give_way
        self._when_copied = when_copied
        self._may_lag = may_lag
        self._on_stored = on_stored
        self._has_log = agree is None or on_fixed is not None
        self._lock = own_folder(path)
        self._log = LocalLog(path, ports.disk, ports.chance)
        self._cache = ReadCache()
        self._memtable = EMPTY
        self._store_by_s = 0.0
        """When LMDB is to be given the memtable."""
        self._has_asked = False
        """Whether the commit that is being made was given to a log, which may have it whatever is raised."""
        self._env: Any = None
        self._file: StoreFile
        self._recorder: Recorder
        self._turn = ports.executor.reentrant_lock()
        """Guards the five below, and that nothing is asked for behind the sequencer's end."""
        self._state = ports.executor.condition(self._turn)
        """Notified when a read ends, if this is closed or the map is to grow."""
        self._opened = False
        self._closed = False
        self._failure = ""
        self._readers = 0
        self._awaits_readers = False
        self._listeners = Listeners(ports.executor)
        self.undo: Final = UndoLog(path, ports.executor)
        """For long reads of other processes, too."""
        self._full = False
        """The writer's: whether the last commit found no room."""
        self._sequencer = Sequencer(self, ports.executor)
        if opened:
            self.open()

    def open(self) -> None:
        """Open the store, or begin it. Raises OSError, DfsError; then the folder is given up."""
        try:
            if self.is_shared:
                absorb_log(self._path, self._ports.disk)
            shared = Syncs.ALL_BUT_LAST if self._on_fixed is None else Syncs.FIXED
            self._env = open_durably(self._path, self._ports.disk, shared if self.is_shared else Syncs.ALL)
            if self._on_fixed is not None:
                self._fixed = FixedCommit(self._path / DATA, self._env, self._ports.disk, self._ports.executor)
                self._on_fixed(self._fixed.number)
            with Reader(self._env) as txn:
                store, run = LmdbTxn(txn), self._ports.chance.randbytes(RUN_BYTES)
                self._memtable = read_log(self._path, store)  # and not given to LMDB here: the disk may be full
                if self._memtable.writes:
                    sync_log(self._path, self._ports.disk)
                    self._memtable = read_log(self._path, store)  # without room it may have less now
                self._recorder = Recorder.load(self._memtable.over(store), run, self._ports.clock.wall_ns)
            self._file = StoreFile(self._path)
        except BaseException as error:
            if self._env is not None:
                self._env.close()
            self._give_up_folder()
            if isinstance(error, NO_DAMAGE):
                raise for_callers(error) from error
            if isinstance(error, lmdb.Error | DamagedMetadata):
                self._on_damage(str(error))
                raise InputOutput(f"the metadata cannot be opened: {error}", str(self._path)) from error
            raise
        self._sequencer.thread.start()
        self._opened = True

    def forget_dead_readers(self) -> None:
        """Give up the snapshots of processes that ended while they read the store: their pages are used again."""
        with self._state:
            if self._opened and not self._closed:
                self._env.reader_check()

    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        with self.undo.kept() as undo:
            return self.read(fn, undo)

    @contextlib.asynccontextmanager
    async def shared_with_child(self) -> AsyncIterator[int | None]:
        """For a long read of another process, which sees what LMDB has: all commits until now. Gives `UndoLog.kept`.
        Raises as `transact`."""
        with self.undo.kept() as undo:
            if self._memtable.writes:
                await self.transact(_store_all)
            yield undo

    def read(self, fn: Callable[[ReadTxn], T], undo: int | None = None) -> T:
        with self._turn:  # not the condition, which takes ten times as long
            self._require_open()
            self._readers += 1
        try:
            self._file.require_untouched()
            memtable = self._memtable
            if undo is None:
                with Reader(self._env) as txn:
                    cached = self._cache.over(txn)
                    snapshot = memtable.over(cached)
                    self._listeners.before_reading(snapshot)
                    result = fn(snapshot)
            else:
                with past_commit(self._env, undo) as commit:
                    result = fn(memtable.over(commit))
            if undo is not None or cached.has_read_file:
                self._file.require_untouched()  # what was read may have been written meanwhile
            if self._may_read is not None:  # asked afterwards: this process may have been stopped since it began
                self._require_newest()
            return result
        except DAMAGE as error:
            raise self._told(error) from error
        finally:
            with self._turn:
                self._readers -= 1
                if self._closed or self._awaits_readers:
                    self._state.notify_all()

    async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
        with self._turn:
            self._require_open()
            if self._failure:
                raise self._unavailable()
            future = self._sequencer.ask(fn, by)
        return await future

    def _require_newest(self) -> None:
        if self._may_read is not None and not self._may_read():
            raise Unavailable("another namenode may have taken over: ask again")

    def _require_in_place(self) -> None:
        """An open file takes commits that no start would find, where it has lost its name: then this engine ends."""
        if not self._file.is_in_place():
            error = OSError(f"{DATA} was deleted, moved or replaced")
            self._fail(error, logging.CRITICAL)
            raise error

    def _require_open(self) -> None:
        """The caller has `_state`."""
        if self._closed:
            raise Unavailable("the namenode is stopping")
        if not self._opened:
            raise Unavailable("the metadata is not open yet")

    def _told(self, error: Exception) -> Exception:
        """What those get who asked, where reading or writing the store has raised this."""
        if isinstance(error, NO_DAMAGE):
            return for_callers(error)
        self._cache.clear()
        is_served = self._on_damage(str(error))
        if is_served and isinstance(error, WrittenByOthers):
            self._file.give_up_watching()
        return Unavailable(f"the metadata is damaged, or was taken for it: {error}")

    def _commit_failure(self, error: Exception) -> Exception:
        """What those get whose commit has raised this; an operator is told."""
        may_be_agreed = self._has_asked and self.is_shared
        failure = self._judged(error, logging.WARNING if may_be_agreed else logging.CRITICAL)
        is_for_room = isinstance(failure, NoSpace)
        if is_for_room and self._give_way is not None and (ending := self._give_way()) is not None:
            self._fail(ending, logging.WARNING)
            return self._unavailable()
        if is_for_room and not self._full:
            log.error(event("metadata cannot be written", reason=failure, action="reading goes on"))
        elif not is_for_room and not may_be_agreed:  # else it has been told
            foreseen = isinstance(error, (lmdb.Error, OSError, DamagedMetadata))
            log.error(event("metadata commit failed", reason=error), exc_info=None if foreseen else error)
        self._full = is_for_room
        return failure

    def _judged(self, error: Exception, level: int) -> Exception:
        """Where a log may have the commit, none but that one can ever have its number: then this engine ends, which is
        logged at that level."""
        has_no_room = is_full(self._path, self._ports.disk)
        if self._has_asked and isinstance(error, DAMAGE) and not is_of_the_disk(error):
            self._told(error)  # the next start looks into that
        if self._has_asked or isinstance(error, lmdb.PanicError) or (is_of_the_disk(error) and not has_no_room):
            self._fail(error, level)
        if self._failure:
            return self._unavailable()
        if isinstance(error, NoSpace):
            return error
        if isinstance(error, lmdb.Error) and has_no_room:
            error = lmdb.DiskError(str(error))
        return self._told(error) if isinstance(error, DAMAGE) else for_callers(error)

    def _fail(self, error: Exception, level: int) -> None:
        with self._state:
            if self._failure:
                return
            self._failure = str(error) or repr(error)
        log.log(level, event("metadata cannot be committed any more", reason=self._failure))
        self._on_failed(error)

    def _unavailable(self) -> Unavailable:
        """It may be committed or not: the same request, sent again later, finds out."""
        return Undecided(f"this may be done or not, ask again: nothing more can be committed here: {self._failure}")

    def journal(self, listener: Journal | None) -> None:
        self._listeners.journal = listener

    def watch(self, listener: Watch) -> None:
        self._listeners.watches.append(listener)

    def follow(self, follower: Follower) -> None:
        self._listeners.follower = follower

    @property
    def history(self) -> History:
        return self._recorder.history

    @property
    def positions(self) -> tuple[int, int]:
        last, memtable = self.history.head.number, self._memtable
        return (memtable.first - 1, memtable.last) if memtable.writes else (last, last)

    @property
    def was_full(self) -> bool:
        """Whether a commit has failed for lack of space since the store was last written."""
        return self._full

    @property
    def is_shared(self) -> bool:
        return self._agree is not None

    @property
    def run(self) -> bytes:
        return self._recorder.run

    def close(self) -> None:
        with self._state:
            if self._closed:
                return
            self._closed = True
            self._sequencer.end()
            # LMDB runs without the interpreter's lock: closed under a reader, it would unmap what that one reads
            self._state.wait_for(lambda: self._readers == 0)
        if not self._opened:
            self._give_up_folder()
            return
        self._sequencer.thread.join()
        try:
            self._close_store()
        except (lmdb.Error, NoSpace, OSError) as error:
            self._failure = f"the metadata cannot be written: {error}"
            raise InputOutput(self._failure, str(self._path)) from error
        finally:
            self._file.close()
            if self._failure:
                self._forget_pages()
            self._give_up_folder()

    def _close_store(self) -> None:
        """Whoever has the folder next may be alone with it."""
        self._log.close()
        if self._fixed is not None:
            (self._fixed.give_up if self._failure else self._fixed.close)()
            return
        with contextlib.closing(self._env):
            if self.is_shared and not self._failure:
                self._ports.disk.sync_store(self._env)
        # An opening that has made no commit may not have served: the journal may still lack what the log has.
        if not self._failure and not self._memtable.writes and self.history.head.run == self.run:
            remove_log(self._path, self._ports.disk)

    def _give_up_folder(self) -> None:
        """Does nothing the second time."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _forget_pages(self) -> None:
        """Have whoever opens the store next read what the disk has, and not what the memory has."""
        for name in (DATA, LOG):
            with contextlib.suppress(OSError), (self._path / name).open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    # ------------------------------------------------------------------------- in the sequencer's thread: see Committer

    def due_in_s(self) -> float | None:
        if not self._memtable.writes or self._failure:
            return None
        return self._store_by_s - self._ports.clock.monotonic_s()

    def answering(self, answer: Callable[[], None]) -> Callable[[], object]:
        return partial(self._when_copied, self.history.head.number, answer)

    def commit(self, group: Sequence[Queued]) -> list[Settlement]:
        """Not all of them, where they write much. If the commit fails, so has every function in it."""
        if self._failure:
            return [Settlement(None, self._unavailable()) for _ in group]
        stores = not group or any(request.fn is _store_all for request in group)
        if stores:  # where that fails, too
            self._store_by_s = self._ports.clock.monotonic_s() + _LAG_S
        self._has_asked = False
        try:
            if self._fixed is not None and self._on_fixed is not None:
                self._fixed.go_on()
                self._on_fixed(self._fixed.number)
            self._require_in_place()
            if stores or isinstance(group[0].fn, Summed):
                self._grow_map(self._memtable.size)
            with Reader(self._env) as txn:
                store = self._cache.over(txn)
                if not self._recorder.has_head(self._memtable.over(store.store)):
                    raise DamagedMetadata(OTHER_STORE)
                if len(group) == 1 and isinstance(group[0].fn, Summed) and self._load(group[0].fn, store.get(LINEAGE)):
                    return [Settlement(None, None)]
                draft = Draft(store, self._memtable, self.history.head.number + 1)
                outcomes = [self._run(draft, request) for request in group if draft.size <= _GROUP_BYTES]
                is_change = draft.is_change
                may_lag = is_change and not stores and self._can_lag(store)
            if is_change:
                self._make_durable(draft, may_lag=may_lag)
            elif stores and self._memtable.writes:
                self._store(self._memtable, self.history.head.chain)
                self._on_stored()
        except Exception as error:  # noqa: BLE001 - here it would end the writer
            return [Settlement(None, self._commit_failure(error))] * len(group)
        if not is_change:
            try:
                self._require_newest()  # nobody was asked, and what these have read may be old
            except Unavailable as error:
                return [Settlement(None, error)] * len(outcomes)
        return outcomes

    def _run(self, draft: Draft, request: Queued) -> Settlement:
        try:
            return Settlement(draft.run(request.fn, request.by), None)
        except StopIteration as error:  # no future takes one (PEP 479)
            wrong = RuntimeError(f"a transaction raised {error!r}")
            wrong.__cause__ = error
            return Settlement(None, wrong)
        except DAMAGE as error:
            return Settlement(None, self._told(error))
        except BaseException as error:  # noqa: BLE001 - the caller's; here it would end the writer
            return Settlement(None, error)

    def _can_lag(self, store: ReadTxn) -> bool:
        """Whether a log in this folder may have a commit before LMDB. Not on a disk that is filling up: LMDB often has
        free pages for one commit where the disk has none for a memtable."""
        if not self._memtable.writes and not (self._has_log and self._may_lag(store)):
            return False
        needed = FULL_BYTES + _MEMTABLE_KEYS * _PAGES_BYTES + 2 * _MEMTABLE_BYTES
        return free_bytes(self._file.fd, self._ports.disk) >= needed

    def _make_durable(self, draft: Draft, *, may_lag: bool) -> None:
        """And have it seen, and told."""
        head = self.history.head
        step = self._recorder.step(draft.number, draft.written, draft.before)
        writes, memtable = draft.written | step.records, draft.finish(step.records)
        self._listeners.prepare(Upcoming(head, step.history.head, draft.steps, draft.before), draft.each)
        lags = may_lag and _may_wait(memtable, writes)
        converts = CHECKSUMS in writes and writes[CHECKSUMS] != draft.before[CHECKSUMS]
        if converts or (self.is_shared and not lags):
            self._require_room(memtable, converts=converts)
        if not lags:
            self._grow_map(memtable.size)
        if self._agree is not None:
            if draft.size > _AGREED_BYTES:
                raise InputOutput(f"a change of {draft.size} bytes is more than a group's log takes at a time")
            self._has_asked = True
            self._agree(draft.number, writes)
        elif lags and (record := self._log.record(head, writes)) is not None:
            self._has_asked = True
            self._log.append(record)
        else:
            lags = False
        if not lags:
            self._store(memtable, step.history.head.chain)
        else:
            if not self._memtable.writes:
                self._store_by_s = self._ports.clock.monotonic_s() + _LAG_S
            self._memtable = memtable
        self._recorder.adopted(step)
        self._listeners.tell(draft.number, writes)
        if not lags:
            self._on_stored()
        elif not self.is_shared and max(self._log.used, len(memtable.keys) / _MEMTABLE_KEYS) >= _NEARLY_FULL:
            self._store_by_s = self._ports.clock.monotonic_s()

    def _load(self, summed: Summed, base: bytes | None) -> bool:
        """Commit it behind `base`, with no step for each key but LMDB's; whether that can be. It cannot where others
        need the keys one by one."""
        if self.is_shared or self._listeners.follower or self.undo.is_kept or self._memtable.writes:
            return False
        number = self.history.head.number + 1
        step = self._recorder.step_by_sum(number, summed.digest)
        if RUNS in step.records:
            return False
        self._listeners.prepare(Upcoming(self.history.head, step.history.head, (), {}), ())
        with self._file.writing(), self._env.begin(write=True) as txn:
            store, is_loaded = LmdbTxn(txn), False
            with contextlib.suppress(lmdb.BadValsizeError):  # a key that is empty or too long: a draft says so
                is_loaded = store.load(part() for part in summed.parts)
            if not is_loaded:
                txn.abort()
                return False
            store.write_commits(Memtable(base, number, number, step.records, list(step.records), 0))
        self._full = False
        self._recorder.adopted(step)
        self._listeners.tell(number, LazyWrites(lambda: summed.writes() | step.records))
        self._on_stored()
        return True

    def _store(self, memtable: Memtable, chain: bytes) -> None:
        """Give these commits to LMDB; `chain` is that of the last one."""
        with self._file.writing(), self._env.begin(write=True) as txn:
            store = LmdbTxn(txn)
            self.undo.note(memtable, chain, store)
            store.write_commits(memtable)
            store.finish()
        self._memtable, self._full = EMPTY, False
        self._log.rewind()
        if self._fixed is not None:
            self._fixed.committed(
                memtable.last - memtable.first + 1, memtable.size, sets_format=FORMAT in memtable.writes
            )

    def _grow_map(self, write_bytes: int) -> None:
        """Grow the map if that is due and no thread is reading; otherwise a later commit tries again. New readers are
        not held back meanwhile, because the event loop would then wait for the longest read."""
        growth = due_growth(self._env, write_bytes)
        if growth is None or (self._readers and not growth.is_urgent):
            return
        if self._fixed is not None:
            self._fixed.fix_last()
        with self._state:
            self._awaits_readers = True
            is_unread = self._state.wait_for(lambda: not self._readers, _READERS_S if growth.is_urgent else 0)
            self._awaits_readers = False
            if is_unread:
                with contextlib.nullcontext() if self._fixed is None else self._fixed.without_reader():
                    grow(self._env, growth)

    def _require_room(self, memtable: Memtable, *, converts: bool) -> None:
        """Raise NoSpace where the disk may be too small for a commit: before others have it, and before it fills the
        disk with a file that never shrinks. LMDB writes anew each page on the way to a key, and all where the commit
        `converts`: the checksums come or go."""
        file_bytes = os.fstat(self._file.fd).st_size
        pages = min(len(memtable.keys) * _PAGES_BYTES, file_bytes)
        size = memtable.size + (file_bytes if converts else 0)
        if free_bytes(self._file.fd, self._ports.disk) < FULL_BYTES + pages + 2 * size:
            raise NoSpace("the namenode's disk is full")


def _may_wait(memtable: Memtable, writes: Writes) -> bool:
    """Whether LMDB may be given this memtable later, whose last commit has these writes."""
    is_small = len(memtable.keys) <= _MEMTABLE_KEYS and memtable.size <= _MEMTABLE_BYTES
    return is_small and writes.keys().isdisjoint(_STORED_AT_ONCE)


def _store_all(_: Txn) -> None:
    """In the queue: LMDB is to have all commits until here."""
