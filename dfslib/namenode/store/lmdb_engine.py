"""The metadata engine: LMDB behind a log, with group commit.

Queued transactions (sequencer.py) run as one commit, which is made durable (committer.py); only then are
the callers answered. A transaction that raises fails alone. Reads are lock-free snapshots, from any thread.

A write error stops the engine, because the kernel reports it only once and nothing says what the disk holds after it.
A full disk does not.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import lmdb

from dfslib.errors import InputOutput, NoSpace, Unavailable
from dfslib.migrations.format_7_log import has_old_log
from dfslib.namenode.replication.log.local import LocalLog, LogContents, remove_log
from dfslib.namenode.replication.log.port import CommitLog
from dfslib.namenode.replication.log.tail import LogTail
from dfslib.namenode.store.applier import DISK_ERRORS, Applier
from dfslib.namenode.store.committer import Committer, Schema
from dfslib.namenode.store.draft import Draft, TooLong
from dfslib.namenode.store.environment import DATA, Syncs, own_folder
from dfslib.namenode.store.failures import DAMAGE, NO_DAMAGE, caller_error, is_disk_failure, is_full
from dfslib.namenode.store.follower import open_member_store
from dfslib.namenode.store.replay import read_old_log
from dfslib.namenode.store.sequencer import Finish, InThread, Queued, Sequencer, Settlement
from dfslib.namenode.store.store_file import WrittenByOthers
from dfslib.namenode.store.undo import UndoLog
from dfslib.namenode.store.watchers import Watchers
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn, StoreSize, Summed, Txn, Undecided, Watch, Writes
from dfslib.tree.transactions.hash_chain import RUN_BYTES
from dfslib.tree.transactions.history import History

log = logging.getLogger("dfs.metadata")

T = TypeVar("T")

_GROUP_BYTES: Final = 8 << 20
"""A commit takes no further transaction once it has written this much."""
_SHORT_READS: Final = 300
"""Keys that a transaction may read on the event loop. A large value counts as several; a create reads about 20."""


class Leader(NamedTuple):
    """The shared log and the callbacks that the engine of a group's leader uses instead of a local log."""

    log: CommitLog
    may_read: Callable[[], bool] = lambda: True
    """Whether no other namenode can be leading. Nothing is read otherwise."""
    give_way: Callable[[], Exception | None] = lambda: None
    """Called in the commit thread if the disk is full. It returns the error that stops this engine if another namenode
    takes over, so that all waiting requests are retried there in order."""


@dataclass(frozen=True)
class _Adoption:
    """A queue entry for `LmdbEngine.adopt`."""

    number: int
    writes: Writes

    def __call__(self, _: Txn) -> None:
        raise Unavailable("cannot apply the standby's commit: another commit was made first")


class LmdbEngine:
    """The metadata engine that stores keys in LMDB and makes commits durable in a log.

    The constructor locks the folder. It raises Unavailable if that is in use, and OSError.
    """

    def __init__(
        self,
        path: Path,
        ports: Ports,
        *,
        opened: bool = True,
        leader: Leader | None = None,
        schema: Schema = Schema(),  # noqa: B008 - immutable
    ) -> None:
        """Lock the folder `path` and, if `opened`, open its store. Otherwise call `open` later."""
        self._path = path
        self._ports = ports
        self._leader = leader
        self._schema = schema
        self.on_damage: Callable[[str], bool] = lambda _: True
        """Gets a description of damage, in any thread, and returns whether the store is still served."""
        self.on_failed: Callable[[Exception], object] = lambda _: None
        """Gets the error that has stopped the engine."""
        self.when_copied: Callable[[int, Callable[[], object]], object] = lambda _, answer: answer()
        """Runs on the event loop with a commit's number and a function that answers its callers. It calls that once the
        standby datanode has the commit.
        """
        self._folder_lock = own_folder(path)
        self._local_log = LocalLog(path, ports.disk, ports.chance)
        self.tail: Final = LogTail(ports.executor)
        self._applier: Applier
        self._committer: Committer
        self._lock = ports.executor.lock()
        """Guards the next three fields, and keeps requests from being queued after the sequencer's end."""
        self._opened = False
        self._closed = False
        self._failure = ""
        self._watchers = Watchers(ports.executor)
        self._sequencer = Sequencer(self, ports.executor)
        if opened:
            self.open()

    def open(self) -> None:
        """Open or create the store. Raises OSError or DfsError, and then unlocks the folder."""
        try:
            self._applier = self._open_store()
        except BaseException as error:
            self._local_log.close()
            self._unlock_folder()
            if isinstance(error, NO_DAMAGE):
                raise caller_error(error) from error
            if isinstance(error, lmdb.Error | DamagedMetadata):
                self.on_damage(str(error))
                raise InputOutput(f"the metadata cannot be opened: {error}", str(self._path)) from error
            raise
        commit_log = self._local_log if self._leader is None else self._leader.log
        self._committer = Committer(
            self._applier, commit_log, self.tail, self._watchers, self._schema, self._ports.clock.monotonic_s
        )
        self._sequencer.thread.start()
        self._opened = True

    def _open_store(self) -> Applier:
        disk, executor, wall_ns = self._ports.disk, self._ports.executor, self._ports.clock.wall_ns
        run, logged = self._ports.chance.randbytes(RUN_BYTES), LogContents([], 0)

        def open_log() -> LogContents:
            nonlocal logged
            if has_old_log(self._path):  # the previous release may have used the folder since today's log was written
                remove_log(self._path, disk)
                return read_old_log(self._path)
            logged = self._local_log.open()
            return logged

        if self._leader is None:
            applier = Applier(self._path, Syncs.ALL, disk, executor, open_log, run, wall_ns)
        else:
            syncs = Syncs.ALL if self._leader.log.is_replayed else Syncs.ALL_BUT_LAST
            applier = open_member_store(self._path, syncs, disk, executor, run, wall_ns)
        head = applier.recorder.history.head
        records = logged.stretches[-1].records if logged.stretches else []
        self.tail.reset(head.number, records if records and records[-1].head.chain == head.chain else ())
        return applier

    def forget_dead_readers(self) -> None:
        with self._lock:
            if self._opened and not self._closed:
                self._applier.views.forget_dead_readers()

    @property
    def undo(self) -> UndoLog:
        with self._lock:
            self._require_open()
        return self._applier.undo

    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        return self.read(fn, is_long=True)

    @contextlib.asynccontextmanager
    async def shared_with_child(self) -> AsyncIterator[int | None]:
        """Prepare the store for a child process's read: flush the memtable, and yield an undo log's descriptor.

        Raises as `transact`.
        """
        with self.undo.kept() as undo:
            if self._applier.views.memtable.key_count:
                await self.transact(_flush_request)
            yield undo

    def read(self, fn: Callable[[ReadTxn], T], *, is_long: bool = False) -> T:
        if self._closed or not self._opened:
            self._require_open()
        try:
            result = self._applier.read_long(fn) if is_long else self._applier.read(fn, self._watchers.before_reading)
        except DAMAGE as error:
            raise self._report_damage(error) from error
        if self._leader is not None:  # checked afterwards: this process may have been paused during the read
            self._require_leading()
        return result

    def size(self) -> StoreSize:
        self._require_open()
        try:
            return self._applier.size()
        except DAMAGE as error:
            raise self._report_damage(error) from error

    async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
        with self._lock:
            self._require_open()
            if self._failure:
                raise self._undecided()
            future = self._sequencer.ask(fn, by)
        return await future

    async def adopt(self, number: int, writes: Writes) -> None:
        await self.transact(_Adoption(number, writes))

    def watch(self, listener: Watch) -> None:
        self._watchers.add(listener)

    @property
    def history(self) -> History:
        return self._applier.recorder.history

    @property
    def positions(self) -> tuple[int, int]:
        last, memtable = self.history.head.number, self._applier.views.memtable
        return (memtable.first - 1, memtable.last) if memtable.key_count else (last, last)

    @property
    def was_full(self) -> bool:
        """Whether a commit has failed for lack of space since the store was last written."""
        return self._opened and self._committer.is_full

    @property
    def is_shared(self) -> bool:
        return self._leader is not None

    @property
    def run(self) -> bytes:
        return self._applier.recorder.run

    def close(self) -> None:
        with self._lock:
            if self._closed:
                return
            self._closed = True
            self._sequencer.end()
        if not self._opened:
            self._unlock_folder()
            return
        self._sequencer.thread.join()
        try:
            self._local_log.close()
            self._applier.close(sync=not self._failure)
        except DISK_ERRORS as error:
            self._failure = f"the metadata cannot be written: {error}"
            raise InputOutput(self._failure, str(self._path)) from error
        finally:
            if self._failure:  # the next start must read what the disk has, and not what the page cache has
                with contextlib.suppress(OSError), (self._path / DATA).open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            self._unlock_folder()

    def _unlock_folder(self) -> None:
        if self._folder_lock >= 0:
            os.close(self._folder_lock)
            self._folder_lock = -1

    def _require_open(self) -> None:
        if self._closed:
            raise Unavailable("the namenode is stopping")
        if not self._opened:
            raise Unavailable("the metadata is not open yet")

    def _require_leading(self) -> None:
        if self._leader is not None and not self._leader.may_read():
            raise Unavailable("another namenode may have taken over: try again")

    # ------------------------------------------------------------------------------------------------------ failures

    def _report_damage(self, error: Exception) -> Exception:
        """Pass a store error to `on_damage` if it indicates damage, and return the error to raise to the caller."""
        if isinstance(error, NO_DAMAGE):
            return caller_error(error)
        self._applier.views.retire()
        is_served = self.on_damage(str(error))
        if is_served and isinstance(error, WrittenByOthers):
            self._applier.file.stop_watching()
        return Unavailable(f"the metadata appears to be damaged and is being checked: {error}")

    def _commit_failure(self, error: Exception) -> Exception:
        """Log a failed commit, and return the error for its callers."""
        is_deposed = self._committer.is_in_doubt and self.is_shared
        failure = self._classify(error, logging.WARNING if is_deposed else logging.CRITICAL)
        lacks_space = isinstance(failure, NoSpace)
        if lacks_space and self._leader is not None and (ending := self._leader.give_way()) is not None:
            self._fail(ending, logging.WARNING)
            return self._undecided()
        if lacks_space and not self._committer.is_full:
            log.error(event("metadata cannot be written", reason=failure, action="still serving reads"))
        elif not lacks_space and not is_deposed:
            is_expected = isinstance(error, (lmdb.Error, OSError, DamagedMetadata))
            log.error(event("metadata commit failed", reason=error), exc_info=None if is_expected else error)
        self._committer.is_full = lacks_space
        return failure

    def _classify(self, error: Exception, level: int) -> Exception:
        """Map a commit's failure to the error for its callers, and stop the engine if it cannot continue.

        It stops if the disk has failed, or if the log may have the commit, because no other may then take its number.
        """
        is_in_doubt, lacks_space = self._committer.is_in_doubt, is_full(self._path, self._ports.disk)
        if is_in_doubt and isinstance(error, DAMAGE) and not is_disk_failure(error):
            self._report_damage(error)  # so that the next start checks the store
        if is_in_doubt or isinstance(error, lmdb.PanicError) or (is_disk_failure(error) and not lacks_space):
            self._fail(error, level)
        if self._failure:
            return self._undecided()
        if isinstance(error, NoSpace):
            return error
        if isinstance(error, lmdb.Error) and lacks_space:
            error = lmdb.DiskError(str(error))
        return self._report_damage(error) if isinstance(error, DAMAGE) else caller_error(error)

    def _fail(self, error: Exception, level: int) -> None:
        with self._lock:
            if self._failure:
                return
            self._failure = str(error) or repr(error)
        log.log(level, event("metadata cannot be committed any more", reason=self._failure))
        self.on_failed(error)

    def _undecided(self) -> Unavailable:
        return Undecided(f"outcome unknown, try again: nothing more can be committed here: {self._failure}")

    # ------------------------------------------------------------------- see sequencer.Target

    def due_in_s(self) -> float | None:
        if not self._applier.views.memtable.key_count or self._failure:
            return None
        return self._committer.flush_at_s - self._ports.clock.monotonic_s()

    def answering(self, answer: Callable[[], None]) -> Callable[[], object]:
        return partial(self.when_copied, self.history.head.number, answer)

    def commit(self, group: Sequence[Queued]) -> list[Settlement]:
        """Commit as many of the queued transactions as fit in one commit, and return their outcomes in order.

        If the commit fails, all of `group` fails.
        """
        if self._failure:
            return [Settlement(None, self._undecided()) for _ in group]
        try:
            return self._commit(group)
        except Exception as error:  # noqa: BLE001 - it would end the commit thread
            self._committer.postpone_flush()
            return [Settlement(None, self._commit_failure(error))] * len(group)

    def _commit(self, group: Sequence[Queued]) -> list[Settlement]:
        committer = self._committer
        if not self._applier.file.is_in_place():  # the open file would take commits that no restart could find
            error = OSError(f"{DATA} was deleted, moved or replaced")
            self._fail(error, logging.CRITICAL)
            raise error
        committer.trim()
        if not group or _flush_request in [request.fn for request in group]:
            committer.flush()
        first = group[0].fn if group else None
        if isinstance(first, _Adoption) and first.number == self.history.head.number + 1:
            committer.adopt(first.number, first.writes)
            return [Settlement(None, None)]
        if isinstance(first, Summed) and committer.load(first):
            return [Settlement(None, None)]
        outcomes: list[Settlement] = []
        draft = self._applier.draft(partial(self._run, group, outcomes, None))
        if not draft.is_change:
            return self._unchanged(outcomes)
        committer.commit(draft)
        return outcomes

    def start(self, group: Sequence[Queued], in_thread: InThread, finish: Finish) -> bool:
        # The commit thread starts each memtable, and so knows when to flush it.
        if (due_in_s := self.due_in_s()) is None or due_in_s <= 0:
            return False
        outcomes: list[Settlement] = []
        try:
            if not self._applier.file.is_in_place():
                return False
            draft = self._applier.draft(partial(self._run, group, outcomes, _SHORT_READS))
        except (OSError, *DAMAGE):  # `commit` meets it again, and handles it
            return False

        def fail(error: Exception) -> None:
            finish([Settlement(None, self._commit_failure(error))] * len(outcomes))

        def attempt(step: Callable[[], None]) -> None:
            try:
                step()
            except Exception as error:  # noqa: BLE001 - the callers get it
                fail(error)
            else:
                finish(outcomes)

        if draft.is_change:
            try:
                self._committer.start(draft, attempt, in_thread)
            except Exception as error:  # noqa: BLE001 - the callers get it
                in_thread(partial(fail, error))  # which may wait for the event loop
        elif outcomes:
            finish(self._unchanged(outcomes))
        return bool(outcomes)

    def _unchanged(self, outcomes: list[Settlement]) -> list[Settlement]:
        """Return the outcomes of transactions that wrote nothing, or fail them all if the leader lease has lapsed.

        Without a write, the log has not confirmed that this namenode still leads, so what they read may be stale.
        """
        try:
            self._require_leading()
        except Unavailable as stale:
            return [Settlement(None, stale)] * len(outcomes)
        return outcomes

    def _run(self, group: Sequence[Queued], outcomes: list[Settlement], reads_max: int | None, draft: Draft) -> None:
        """Run transactions in a draft and add their outcomes, until it is large or one exceeds `reads_max`."""
        for request in group:
            if draft.size > _GROUP_BYTES:
                return
            try:
                outcome = Settlement(draft.run(request.fn, request.by, reads_max), None)
            except TooLong:
                return
            except StopIteration as error:  # a future cannot hold one (PEP 479)
                wrong = RuntimeError(f"a transaction raised {error!r}")
                wrong.__cause__ = error
                outcome = Settlement(None, wrong)
            except DAMAGE as error:
                outcome = Settlement(None, self._report_damage(error))
            except BaseException as error:  # noqa: BLE001 - it belongs to the caller
                outcome = Settlement(None, error)
            outcomes.append(outcome)


def _flush_request(_: Txn) -> None:
    """An empty transaction that makes the commit thread flush the memtable to LMDB."""
