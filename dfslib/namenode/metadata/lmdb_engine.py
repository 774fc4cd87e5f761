"""The default engine: LMDB in a folder, with group commit.

One thread takes every queued function into one LMDB transaction and commits it with an fsync; only then
are the callers answered. A function that raises fails alone, since its writes stay in its buffer. Reads
are snapshots without locks, from any thread.

A disk that fails to write ends the engine: nothing more is committed, since whether that would stay nobody can tell
from what the kernel says once only. A disk that is full does not, unless LMDB gives up itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import queue
import struct
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

import lmdb
import msgspec

from dfslib.errors import DfsError, InputOutput, NoSpace, Unavailable
from dfslib.namenode.metadata.engine import (
    DamagedMetadata,
    Follower,
    Journal,
    ReadTxn,
    Txn,
    Undecided,
    Upcoming,
    Watch,
    Writes,
)
from dfslib.namenode.metadata.environment import DATA, Syncs, open_durably, own_folder
from dfslib.namenode.metadata.fixed_commit import FixedCommit
from dfslib.namenode.metadata.history import History
from dfslib.namenode.metadata.lineage import RUN_BYTES, Recorder, Step
from dfslib.namenode.metadata.listeners import Listeners
from dfslib.namenode.metadata.lmdb_txn import LmdbTxn
from dfslib.namenode.metadata.undo import UndoLog, past_commit
from dfslib.namenode.metadata.write_buffer import WriteBuffer
from dfslib.runtime.disk import Disk
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports

log = logging.getLogger("dfs.metadata")
T = TypeVar("T")

_FULL_BYTES: Final = 1 << 20
"""Less is free on a disk on which a write has just been cut short."""
_PAGES_BYTES: Final = 4 * 4096
"""On the way to a key, in a tree of some million keys."""
_GROUP_MAX: Final = 256
"""Functions in one commit; bounds the wait of the first one in a group, and how many requests go on in one turn of the
event loop: some 20 ms."""
_GROUP_BYTES: Final = 8 << 20
"""So much is written by the functions of one commit, but for the last of them: a log has to carry it (group/)."""
_AGREED_BYTES: Final = 120 << 20
"""No log takes more (group/commits.py): to be known before others are asked."""

_NO_DAMAGE: Final = (
    lmdb.MapFullError,
    lmdb.DiskError,
    lmdb.ReadersFullError,
    lmdb.MemoryError,
    lmdb.TxnFullError,
    lmdb.BadValsizeError,
    lmdb.LockError,
    lmdb.TlsFullError,
    lmdb.InvalidParameterError,
)
"""What LMDB raises where its file is right. All else tells of pages that are none, or of a disk that has failed."""
_DAMAGE: Final = (lmdb.Error, msgspec.DecodeError, struct.error, DamagedMetadata)
"""What a function raises that reads a store, where what it reads is not what was written."""


class _Request(NamedTuple):
    fn: Callable[[Txn], Any]
    by: object
    loop: asyncio.AbstractEventLoop
    future: asyncio.Future[Any]


class _Outcome(NamedTuple):
    future: asyncio.Future[Any]
    result: Any
    error: BaseException | None


class _WrittenByOthers(DamagedMetadata):
    pass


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
        when_copied: Callable[[int, Callable[[], object]], object] = lambda _, answer: answer(),
    ) -> None:
        """Not `opened`: the folder is this process's, and its store is opened by `open`. `on_damage` is told, in
        whatever thread meets it, what is wrong with the store, and says whether it is served all the same; `on_failed`,
        why nothing can be committed any more: what `agree` has raised, or the disk. `when_copied` is given the number
        of the last commit, and how those are answered who have waited for it: on their event loop, and to be called
        there when that may be.

        Where other namenodes have the same store, `agree` is given each commit's number and all that it writes, and
        returns once they are bound to have it, for longer than until the next one; then it is committed here. Whatever
        it raises, the commit may be theirs or not, and this engine makes no other. It waits in the thread that commits,
        for which `close` waits. `on_fixed` is given where a log in this folder has the commits, too: it is told of the
        last one that it need not keep for this store, and a power cut takes back those behind it.
        `may_read` tells whether what is here is the newest: else nobody is given any of it."""
        self._path = path
        self._ports = ports
        self._on_damage = on_damage
        self._on_failed = on_failed
        self._agree = agree
        self._on_fixed = on_fixed
        self._fixed: FixedCommit | None = None
        self._may_read = may_read
        self._when_copied = when_copied
        self._lock = own_folder(path)
        self._env: Any = None
        self._recorder: Recorder
        self._queue: queue.SimpleQueue[_Request | None] = ports.executor.queue()
        self._turn = ports.executor.reentrant_lock()
        """Guards the four below, and that nothing is queued behind the mark that ends the writer."""
        self._state = ports.executor.condition(self._turn)
        """Told of the last reader once this is closed."""
        self._opened = False
        self._closed = False
        self._failure = ""
        self._readers = 0
        self._file = -1
        """The store, opened to ask when it was written last."""
        self._written_ns: int | None = None
        """When this engine has written last; None while it writes, and once somebody else has."""
        self._listeners = Listeners()
        self.undo: Final = UndoLog(path, ports.executor)
        """For long reads of other processes, too."""
        self._full = False
        """The writer's: whether the last commit found no room."""
        self._writer = ports.executor.thread(self._write_loop, "metadata-writer", daemon=True)
        if opened:
            self.open()

    def open(self) -> None:
        """Open the store, or begin it. Raises OSError, InputOutput where it cannot be read; then the folder is given
        up."""
        try:
            shared = Syncs.ALL_BUT_LAST if self._on_fixed is None else Syncs.FIXED
            self._env = open_durably(self._path, self._ports.disk, Syncs.ALL if self._agree is None else shared)
            if self._on_fixed is not None:
                self._fixed = FixedCommit(self._path / DATA, self._env, self._ports.disk, self._ports.executor)
                self._on_fixed(self._fixed.number)
            with self._env.begin() as txn:
                run = self._ports.chance.randbytes(RUN_BYTES)
                self._recorder = Recorder.load(LmdbTxn(txn), run, self._ports.clock.wall_ns)
            self._file = os.open(self._path / DATA, os.O_RDONLY | os.O_CLOEXEC)
            self._written_ns = os.fstat(self._file).st_mtime_ns
        except BaseException as error:
            if self._env is not None:
                self._env.close()
            self._give_up_folder()
            if isinstance(error, lmdb.Error | DamagedMetadata) and not isinstance(error, _NO_DAMAGE):
                self._on_damage(str(error))
                raise InputOutput(f"the metadata cannot be opened: {error}", str(self._path)) from error
            raise
        self._writer.start()
        self._opened = True

    def forget_dead_readers(self) -> None:
        """Give up the snapshots of processes that ended while they read the store: their pages are used again."""
        with self._state:
            if self._opened and not self._closed:
                self._env.reader_check()

    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        with self.undo.kept() as undo:
            return self.read(fn, undo)

    def read(self, fn: Callable[[ReadTxn], T], undo: int | None = None) -> T:
        with self._turn:  # not the condition, which takes ten times as long
            self._require_open()
            self._readers += 1
        try:
            self._require_untouched()
            if undo is None:
                with self._env.begin() as txn:
                    result = fn(LmdbTxn(txn))
            else:
                with past_commit(self._env, undo) as commit:
                    result = fn(commit)
            self._require_untouched()  # what was read may have been written meanwhile
            if self._may_read is not None:  # asked afterwards: this process may have been stopped since it began
                self._require_newest()
            return result
        except _DAMAGE as error:
            raise self._told(error) from error
        finally:
            with self._turn:
                self._readers -= 1
                if self._closed:
                    self._state.notify_all()

    async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        with self._turn:
            self._require_open()
            if self._failure:
                raise self._unavailable()
            self._queue.put(_Request(fn, by, loop, future))
        return await future

    def _require_newest(self) -> None:
        if self._may_read is not None and not self._may_read():
            raise Unavailable("another namenode may have taken over: ask again")

    def _require_untouched(self) -> None:
        """What LMDB reads is the file as it is now: raise where somebody else has written into it, until `on_damage`
        says that it is served all the same."""
        written_ns = self._written_ns
        if written_ns is None or os.fstat(self._file).st_mtime_ns == written_ns:
            return
        if self._written_ns == written_ns:  # else this engine has begun to write meanwhile
            raise _WrittenByOthers(f"somebody else has written into {DATA}")

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        """Raises DamagedMetadata as `_require_untouched`."""
        self._require_untouched()
        was_untouched, self._written_ns = self._written_ns is not None, None
        try:
            yield
        finally:
            if was_untouched:
                self._written_ns = os.fstat(self._file).st_mtime_ns

    def _require_open(self) -> None:
        """The caller has `_state`."""
        if self._closed:
            raise Unavailable("the namenode is stopping")
        if not self._opened:
            raise Unavailable("the metadata is not open yet")

    def _told(self, error: Exception) -> Exception:
        """What those get who asked, where reading or writing the store has raised this."""
        if isinstance(error, _NO_DAMAGE):
            return _failure(error)
        is_served = self._on_damage(str(error))
        if is_served and isinstance(error, _WrittenByOthers):
            self._written_ns = None
        return Unavailable(f"the metadata is damaged, or was taken for it: {error}")

    def _commit_failure(self, error: Exception, *, may_be_agreed: bool) -> Exception:
        """What those get whose commit has raised this. LMDB tells a write that was cut short as EIO, and a full disk
        cuts writes short. Where others may have the commit, none but that one can ever have its number."""
        is_full = _is_full(self._path, self._ports.disk)
        if may_be_agreed or isinstance(error, lmdb.PanicError) or (_is_of_the_disk(error) and not is_full):
            self._fail(error, logging.WARNING if may_be_agreed else logging.CRITICAL)
        if self._failure:
            return self._unavailable()
        if isinstance(error, NoSpace):
            return error
        if isinstance(error, lmdb.Error) and is_full:
            error = lmdb.DiskError(str(error))
        return self._told(error) if isinstance(error, _DAMAGE) else _failure(error)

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
        self._listeners.watch = listener

    def follow(self, follower: Follower) -> None:
        self._listeners.follower = follower

    @property
    def history(self) -> History:
        return self._recorder.history

    @property
    def run(self) -> bytes:
        return self._recorder.run

    def close(self) -> None:
        with self._state:
            if self._closed:
                return
            self._closed = True
            self._queue.put(None)
            # LMDB runs without the interpreter's lock: closed under a reader, it would unmap what that one reads
            self._state.wait_for(lambda: self._readers == 0)
        if self._opened:
            self._writer.join()
            self._close_store()
            os.close(self._file)
            if self._failure:
                self._forget_pages()
        self._give_up_folder()

    def _close_store(self) -> None:
        """Whoever has the folder next may be alone with it."""
        if self._fixed is not None:
            (self._fixed.give_up if self._failure else self._fixed.close)()
            return
        if self._agree is not None and not self._failure:
            self._ports.disk.sync_store(self._env)
        self._env.close()

    def _give_up_folder(self) -> None:
        """Does nothing the second time."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _forget_pages(self) -> None:
        """Have whoever opens the store next read what the disk has, and not what the memory has."""
        with contextlib.suppress(OSError):
            fd = os.open(self._path / DATA, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            finally:
                os.close(fd)

    def _write_loop(self) -> None:
        while (first := self._queue.get()) is not None:
            group = [first]
            stop = False
            while len(group) < _GROUP_MAX:
                try:
                    request = self._queue.get_nowait()
                except queue.Empty:
                    break
                if request is None:
                    stop = True
                    break
                group.append(request)
            while group:
                outcomes = self._commit(group)
                self._deliver(group[: len(outcomes)], outcomes)
                group = group[len(outcomes) :]
            if stop:
                return

    def _commit(self, group: list[_Request]) -> list[_Outcome]:
        """Run and commit a group, or only the first of it, where those write much; if the commit fails, so has every
        function in it."""
        if self._failure:
            return [_Outcome(request.future, None, self._unavailable()) for request in group]
        outcomes: list[_Outcome] = []
        written: dict[bytes, bytes | None] = {}
        before: dict[bytes, bytes | None] = {}
        step: Step | None = None
        each: list[tuple[object, Writes]] = []
        size = 0
        may_be_agreed = False
        try:
            if self._fixed is not None and self._on_fixed is not None:
                self._fixed.go_on()
                self._on_fixed(self._fixed.number)
            with self._writing(), self._env.begin(write=True) as txn:
                base = LmdbTxn(txn)
                number = base.number
                if not self._recorder.agrees(base):
                    raise DamagedMetadata("the store is not the one that was opened: somebody has written into it")
                changed = False
                for request in group:
                    if size > _GROUP_BYTES:
                        break
                    buffer = WriteBuffer(base)
                    try:
                        result = request.fn(buffer)
                    except StopIteration as error:  # no future takes one (PEP 479)
                        wrong = RuntimeError(f"a transaction raised {error!r}")
                        wrong.__cause__ = error
                        outcomes.append(_Outcome(request.future, None, wrong))
                        continue
                    except _DAMAGE as error:
                        outcomes.append(_Outcome(request.future, None, self._told(error)))
                        continue
                    except BaseException as error:  # noqa: BLE001 - the caller's; here it would end the writer
                        outcomes.append(_Outcome(request.future, None, error))
                        continue
                    for key, value in buffer.writes.items():
                        old = base.write(key, value)
                        before.setdefault(key, old)
                        changed |= value is not None or old is not None
                        size += len(key) + len(value or b"")
                    written.update(buffer.writes)
                    each.append((request.by, buffer.writes))
                    outcomes.append(_Outcome(request.future, result, None))
                if changed:
                    step = self._recorder.step(number, written, before)
                    for key, record in step.records.items():
                        base.write(key, record)
                    rewritten = os.fstat(self._file).st_size if base.finish() else 0
                    transactions = [writes for _, writes in each]
                    upcoming = Upcoming(self.history.head, step.history.head, transactions, before)
                    self.undo.note(upcoming)
                    self._listeners.prepare(upcoming)
                    if self._agree is not None:
                        if size > _AGREED_BYTES:
                            raise InputOutput(f"a change of {size} bytes is more than a group's log takes at a time")
                        self._require_room(len(written), size + rewritten)
                        may_be_agreed = True
                        self._agree(number, written | step.records)
        except Exception as error:
            failure = self._commit_failure(error, may_be_agreed=may_be_agreed)
            if not isinstance(failure, NoSpace):
                if not may_be_agreed:  # else it has been told
                    foreseen = isinstance(error, (lmdb.Error, OSError, DamagedMetadata))
                    log.exception(event("metadata commit failed", reason=error), exc_info=not foreseen)
            elif not self._full:
                log.error(event("metadata cannot be written", reason=failure, action="reading goes on"))  # noqa: TRY400
            self._full = isinstance(failure, NoSpace)
            return [_Outcome(request.future, None, failure) for request in group]
        if step is not None:
            self._full = False
            if self._fixed is not None:
                self._fixed.committed(size)
            self._recorder.adopted(step)
            self._listeners.tell(number, written | step.records, each)
        elif self._may_read is not None:  # nobody was asked, and what these have read may be old
            try:
                self._require_newest()
            except Unavailable as error:
                return [_Outcome(outcome.future, None, error) for outcome in outcomes]
        return outcomes

    def _require_room(self, keys: int, size: int) -> None:
        """Before others have a commit that could not be written here then: raise NoSpace where the disk may be too
        small for it. LMDB writes anew each page on the way to a key."""
        space = self._ports.disk.space(self._file)
        pages = min(keys * _PAGES_BYTES, os.fstat(self._file).st_size)
        if space.f_bavail * space.f_frsize < _FULL_BYTES + pages + 2 * size:
            raise NoSpace("the namenode's disk is full")

    def _deliver(self, group: list[_Request], outcomes: list[_Outcome]) -> None:
        by_loop: dict[asyncio.AbstractEventLoop, list[_Outcome]] = {}
        for request, outcome in zip(group, outcomes, strict=True):
            by_loop.setdefault(request.loop, []).append(outcome)
        for loop, ready in by_loop.items():
            try:
                loop.call_soon_threadsafe(self._when_copied, self.history.head.number, partial(_settle, ready))
            except RuntimeError:  # the loop was closed: nobody waits for these any more
                log.warning("answers to %d transactions have no receiver", len(ready))


def _settle(outcomes: list[_Outcome]) -> None:
    for future, result, error in outcomes:
        if future.cancelled():
            continue
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)


def _is_of_the_disk(error: Exception) -> bool:
    """Whether it is what the system said to LMDB, as EIO or EROFS: what has no class of its own there. ENOSPC, too:
    where the disk is not full, what was written before has failed."""
    return type(error) in (lmdb.Error, lmdb.ReadonlyError, lmdb.DiskError)


def _is_full(folder: Path, disk: Disk) -> bool:
    try:
        space = disk.space(folder)
    except OSError:
        return False
    return space.f_bavail * space.f_frsize < _FULL_BYTES


def _failure(error: Exception) -> DfsError:
    if isinstance(error, lmdb.MapFullError | lmdb.DiskError):
        return NoSpace("the namenode's disk is full")
    return InputOutput(f"the metadata store failed: {error}")
